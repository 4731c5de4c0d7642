"""Names and paths are quoted correctly in every printed command, as checked by a real bash."""

import random
import re
import subprocess
from dataclasses import replace

import msgspec
import pytest
import yaml

from requorum.base.shell import shellwords
from requorum.cli.render import common as render
from requorum.cli.terminal import current_call, text, wrapping
from requorum.plans.model import Plan
from requorum.runs import manual_recovery
from requorum.runs.engine import runbook
from requorum.survey.evidence import codec
from tests import suggested
from tests.deployments import test_static_pods
from tests.features.power import test_shutdown_plan, test_startup_plan
from tests.helpers.clusters import cluster, recorded
from tests.plans import test_plan

HOSTILE = ' it\'s "a",$(touch ran)`touch ran`;touch ran&*?[x]{a,b}\\!~  #\ntouch ran\r\t\x1b[2J\u202e数据'
NAMES = re.compile(r"\b(?:m\d|host\d|cp|demo|worker)\b|etcd\.service|/manifests|:2379|:2380|registry")
"""The parts of the sample plans that an inventory or a host supplies."""


def split(lines, directory):
    """Split each line into words with bash, without running the commands."""
    operators = r"(?<= )(?:&&|&|\||>>|>|2>&1|2>/dev/null)(?= |$)|;(?= )"
    script = "".join(f"printf '%s\\0' . {re.sub(operators, ' OP', line)}\nprintf '\\0END\\0'\n" for line in lines)
    result = subprocess.run(["bash"], input=script.encode(), cwd=directory, capture_output=True, check=True, timeout=60)
    assert (result.stderr, list(directory.iterdir())) == (b"", [])
    return [words.split("\0")[1:-1] for words in result.stdout.decode(errors="surrogateescape").split("\0END\0")[:-1]]


def on_terminal(lines):
    shown = [wrapping.SCRIPT_INDENT + text.printable(line) for line in lines]
    layouts = zip(shown, wrapping.wrap_script(shown, 60), strict=True)
    return ["\n".join(row.before + line[row.start : row.end] + row.after for row in rows) for line, rows in layouts]


FORMATS = {
    "plain": list,
    "terminal": on_terminal,
    "ascii terminal": lambda lines: on_terminal([shellwords.in_ascii(line).encode("ascii").decode() for line in lines]),
}


@pytest.mark.parametrize("form", FORMATS)
def test_random_arguments_survive_quoting(form, tmp_path):
    rng = random.Random(1)
    alphabet = [*sorted(set(HOSTILE) - set(";&")), "\udcff", "=", "-", "\x7f", "\u2028", "\xa0"]
    argvs = [["".join(rng.choices(alphabet, k=rng.randrange(40))) for _ in range(3)] for _ in range(200)]
    assert split(FORMATS[form]([shellwords.line(*argv, note=HOSTILE) for argv in argvs]), tmp_path) == argvs


def shutdown(**options):
    surveyed = cluster(*test_shutdown_plan.SERVING, hosts=test_shutdown_plan.CONTROL_PLANE)
    return test_shutdown_plan.plan_for(surveyed, **options)


def startup():
    surveyed = recorded(test_startup_plan.RECORD, *test_startup_plan.PODS, hosts=test_startup_plan.NODES)
    plan = test_startup_plan.plan_for(surveyed)
    return replace(plan, power=replace(plan.power, cordoned=("worker",)))


PLANS = {
    "rebuild": lambda: replace(test_plan.rebuild(wal_apart=True), full=True),
    "start as is": test_plan.start_as_is,
    "replacement": test_plan.replacement,
    "static pods": lambda: test_static_pods.plan(*map(test_static_pods.pod, (1, 2, 3))),
    "shutdown": lambda: shutdown(cordon=True, drain=60),
    "shutdown with a hold": lambda: shutdown(hold=True),
    "startup": startup,
}


def commands(plan):
    printed = [line for line in runbook.as_text(plan).splitlines() if not re.match(r"[ \d]\d\. ", line)]
    sections = manual_recovery.runbook(plan.members, (), "r1")
    return printed + [line for section in sections for lines in section.commands.values() for line in lines]


@pytest.mark.parametrize("name", PLANS)
def test_hostile_names_change_nothing_but_the_names(name, tmp_path):
    plan = PLANS[name]()
    encoded = msgspec.json.encode(HOSTILE).decode()[1:-1]
    renamed = NAMES.sub(lambda match: match[0] + encoded, msgspec.json.encode(plan).decode())
    lines = commands(codec.decode(renamed.encode(), Plan))
    expected = _without_names(split(commands(plan), tmp_path), tmp_path)
    for form in FORMATS.values():
        argvs = split(form(lines), tmp_path)
        assert any(HOSTILE in word for argv in argvs for word in argv)
        assert _without_names(argvs, tmp_path) == expected


def _without_names(argvs, directory):
    locale = ("env", "LC_ALL=C.UTF-8")  # pkill gets these for a name beyond ASCII
    return [[_without_name(word, directory) for word in argv if word not in locale] for argv in argvs]


def _without_name(word, directory):
    if word.startswith("cat "):  # the command that ssh hands to a second shell
        word = " ".join(split([word], directory)[0])
    return word.replace(HOSTILE, "").replace(shellwords.literal_pattern(HOSTILE), "")


def test_names_stay_strings_for_a_yaml_1_1_reader(capsys):
    names = ["no", "On", "1:30", "0755", "1.10", "null", "2026-01-01", "-m1", HOSTILE]
    render.print_data({"names": names}, "yaml")
    assert yaml.safe_load(capsys.readouterr().out) == {"names": names}


def test_a_name_with_a_leading_dash_is_not_an_option():
    command = shellwords.requorum("member", "replace", "-m1", "-i", "a")
    assert (command, suggested.rejection(command)) == ("requorum member replace -i a -- -m1", "")


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("requorum member replace -- -i adds it", "requorum member replace -i a -- -i adds it"),
        ("    df '/srv/my requorum check dir'", "    df '/srv/my requorum check dir'"),
        ("    [m1] requorum survey --verify", "    [m1] requorum survey --verify -i a"),
    ],
)
def test_repeated_options_do_not_alter_a_name(message, expected):
    current_call.remember(["-i", "a"])
    try:
        assert current_call.add_to_commands(message) == expected
    finally:
        current_call.remember(())
