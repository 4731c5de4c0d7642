"""The default output of ``requorum survey`` fits an 80x24 terminal, and never omits what a decision depends on."""

import contextlib
import io
import json
import math
import re
from dataclasses import replace
from random import Random

import pytest

from requorum.cli.registry import cli
from requorum.cli.render import check
from requorum.cli.render.verdict import print_verdict
from requorum.cli.terminal import current_call
from requorum.features.rehearsal import damage
from requorum.hosts.system.ending import Ending
from requorum.reports.status import Item
from requorum.survey.evidence.model import Unknown
from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import summarize
from requorum.verdict.model import Finding
from tests.fixtures import archive, store
from tests.helpers import evidence
from tests.helpers.clusters import action_for
from tests.property.lives.evidence import survey_of
from tests.property.lives.history import generate_cluster
from tests.property.lives.scenarios import generate_scenario
from tests.verdict.test_leftovers import UNFINISHED_RUN, with_leftovers

ROWS = 23
"""The shell prompt takes the last row."""
INTERRUPTED = Item(
    kind="unfinished-run",
    host="",
    run="R-1",
    what="was interrupted",
    age_seconds=0,
    command="requorum resume R-1",
    rollback_preview="requorum rollback R-1 --dry-run",
)


class Terminal(io.StringIO):
    def isatty(self):
        return True


def after_cause(screen):
    return re.sub(r"\Acause: .*\n(?:  .*\n)*", "", screen)


@pytest.fixture(autouse=True)
def standard_terminal(monkeypatch):
    for name, value in {"COLUMNS": "80", "LINES": "24", "TERM": "xterm"}.items():
        monkeypatch.setenv(name, value)
    current_call.remember(())
    yield
    current_call.remember(())


def capture(action, stream=Terminal):
    with contextlib.redirect_stdout(stream()) as output:
        action()
    return re.sub(r"\x1b\[[\d;]*m", "", output.getvalue())


def screen_of(survey, verdict, stream=Terminal, **overrides):
    options = {"explain": False, "one_screen": True, "following": action_for(survey).command.line}
    return capture(lambda: print_verdict(survey, verdict, **options | overrides), stream)


def height(screen):
    return sum(math.ceil(len(line) / 80) or 1 for line in screen.splitlines())


def shows(screen, text):
    """Return whether ``text`` is on the screen, ignoring the whitespace and punctuation that wrapping changes."""
    return re.sub(r"\W", "", text) in re.sub(r"\W", "", screen)


def assert_essentials(screen, survey, verdict):
    headline = summarize(survey, verdict)
    assert after_cause(screen).startswith(f"verdict: {verdict.kind}\n")
    required = [
        headline.description,
        verdict.refusal or action_for(survey).command.line,
        *headline.loss.split(": "),
    ]
    required += [finding.text for finding in verdict.findings if finding.level == "danger"]
    if headline.confidence == "unproven":
        required.append(f"unproven: {headline.reason}")
    if "--source" in action_for(survey).command.args:
        best_per_db = {(source.member, source.db): source for source in reversed(verdict.sources)}
        required += [source.id for source in best_per_db.values()]
    assert [text for text in required if not shows(screen, text)] == [], screen
    if any(not shows(screen, finding.text) for finding in verdict.findings):
        assert "--explain" in screen or shows(screen, "<data dir>/"), screen


def simulated_disasters(size, fault, count):
    """Yield surveys of ``count`` clusters after a power cut, with ``fault`` on every disk or one unreachable host."""
    lives = (life for seed in range(10_000) if len((life := generate_cluster(seed, plain=True)).disks) == size)
    for _, life in zip(range(count), lives, strict=False):
        if fault == "host gone":
            life.silent = {max(life.disks)}
        elif fault != "power cut":
            for number in life.disks:
                life.damage(number, fault)
        yield survey_of(life)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("fault", ["power cut", "hole", "bad db", "gone", "host gone"])
def test_ordinary_simulated_disasters_fit(size, fault):
    for survey in simulated_disasters(size, fault, 5):
        verdict = decide(survey)
        screen = screen_of(survey, verdict)
        assert_essentials(screen, survey, verdict)
        assert height(screen) <= ROWS, screen


@pytest.mark.slow
def test_random_disasters_keep_the_essentials_and_mostly_fit():
    fits = []
    for seed in range(80):
        survey = survey_of(generate_scenario(seed))
        verdict = decide(survey)
        screen = screen_of(survey, verdict)
        assert_essentials(screen, survey, verdict)
        fits.append(height(screen) <= ROWS)
    assert sum(fits) >= 0.85 * len(fits)


@pytest.fixture
def cluster(tmp_path, binaries_dir, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return archive.unpack(store.path_of("trio", "3.5"), tmp_path, binaries_dir)


def run_survey(cluster, *options):
    data_dirs = [str(member.data_dir.relative_to(cluster.root)) for member in cluster.members]
    return capture(lambda: cli.main(["survey", *data_dirs, *options], standalone_mode=False))


@pytest.mark.parametrize("options", [(), ("--verify",)])
@pytest.mark.parametrize("harm", [damage.none, damage.last_wal_flipped, damage.db_cut, damage.wal_gone])
def test_stored_disks_fit(cluster, harm, options):
    for seed, member in enumerate(cluster.members):
        harm(member.data_dir, Random(seed))
    screen = run_survey(cluster, *options)
    assert after_cause(screen).startswith("verdict: ")
    assert height(screen) <= ROWS, screen


def test_only_a_backup_fits_and_shows_its_age(cluster):
    for member in cluster.members:
        damage.wal_gone(member.data_dir, Random(0))
        damage.db_gone(member.data_dir, Random(0))
    (backup,) = cluster.root.glob("*.db")
    screen = run_survey(cluster, "--verify", "--snapshot", backup.name)
    assert height(screen) <= ROWS, screen
    assert "  unproven: " in screen
    assert "  age: " in screen
    assert screen.count("warning: m1, m2, m3: no WAL, no db\n") == 1, screen


def test_an_undecided_verdict_fits_and_shows_a_source_for_each_timeline():
    survey = survey_of(generate_cluster(1294))
    verdict = decide(survey)
    screen = screen_of(survey, verdict)
    assert verdict.rule_code == "timelines-diverge"
    assert_essentials(screen, survey, verdict)
    assert height(screen) <= ROWS, screen


def test_shared_damage_is_printed_once_but_json_and_explain_have_each_member(cluster):
    for seed, member in enumerate(cluster.members):
        damage.last_wal_flipped(member.data_dir, Random(seed))
    findings = json.loads(run_survey(cluster, "--verify", "-o", "json"))["verdict"]["findings"]
    texts = {finding["subject"]: finding["text"] for finding in findings if finding["code"] == "wal-damaged"}
    assert len(texts) == 3
    screen, explained = run_survey(cluster, "--verify"), run_survey(cluster, "--verify", "--explain")
    assert f"warning: {', '.join(texts)}: " in screen
    assert all(shows(explained, text) and not shows(screen, text) for text in texts.values())


@pytest.mark.parametrize(
    ("ending", "shown"),
    [
        (Ending(result="failed", exit_status=2, last_fatal_line="invalid database"), ""),
        (Ending(result="failed", exit_status=1, last_fatal_line="no space left on device"), "no space left on device"),
        (Ending(result="killed", signal=4), "damaged etcd binary"),
    ],
)
def test_a_damaged_members_exit_is_shown_only_if_it_has_another_reason(ending, shown):
    survey = evidence.survey(evidence.sound(1), evidence.sound(2), replace(evidence.lost(3), ending=ending))
    screen = screen_of(survey, decide(survey), question_rows=1)
    assert "m3: no WAL, no db" in screen
    assert shows(screen, shown) if shown else not shows(screen, ending.last_fatal_line), screen


def crowded(level, code):
    """Return a survey and a verdict with more findings than one screen can hold."""
    (survey,) = simulated_disasters(5, "power cut", 1)
    findings = tuple(Finding(level=level, code=code, subject="m1", text=f"problem {n} of 30") for n in range(30))
    return survey, replace(decide(survey), findings=findings)


@pytest.mark.parametrize(("level", "code"), [("danger", "disk-io-errors"), ("info", "writes-not-confirmed")])
def test_the_screen_overflows_rather_than_hide_a_risk_or_refusal(level, code):
    survey, verdict = crowded(level, code)
    screen = screen_of(survey, replace(verdict, refusal="wrong version", refusal_hint="install 3.5"))
    assert all(finding.text in screen for finding in verdict.findings)
    assert "refused: wrong version; install 3.5" in screen


def test_a_crowded_screen_keeps_every_finding_and_has_dangers_and_loss_next_to_the_question():
    survey, verdict = crowded("info", "clock-skew")
    danger = Finding(level="danger", code="disk-io-errors", subject="m2", text="the disk fails")
    screen = screen_of(survey, replace(verdict, findings=(danger, *verdict.findings)), question_rows=8)
    assert all(finding.text in screen for finding in verdict.findings)
    visible = "\n".join(screen.splitlines()[8 - ROWS :])
    assert all(text in visible for text in (danger.text, "verdict: ", "  summary: ", "  loss: ")), screen


@pytest.mark.parametrize("refusal", ["", "wrong version"])
def test_an_unfinished_run_is_reported_once_as_a_danger(refusal):
    survey = evidence.survey(*(with_leftovers(number, runs=(UNFINISHED_RUN,)) for number in (1, 2, 3)))
    verdict = replace(decide(survey), refusal=refusal)
    screen = screen_of(survey, verdict, unfinished=[INTERRUPTED], following=INTERRUPTED.command)
    assert screen.startswith("danger: m1, m2, m3: run R-1 was interrupted")
    for text in ("run R-1", "/w/R-1/old", "requorum resume R-1", "requorum rollback R-1"):
        assert screen.count(text) == 1, screen


@pytest.mark.parametrize(
    ("code", "label"), [("absent", "no {}"), ("invalid", "{} unusable"), ("io-error", "{} unreadable")]
)
@pytest.mark.parametrize(("field", "name"), [("db", "db"), ("log", "WAL")])
def test_only_an_absent_file_is_reported_as_missing(code, label, field, name):
    member = replace(evidence.sound(3), tail=evidence.GONE, **{field: Unknown(code=code, unknown="cause")})
    survey = evidence.survey(evidence.sound(1), evidence.sound(2), member)
    assert screen_of(survey, decide(survey)).count(label.format(name)) == 2


@pytest.mark.parametrize(("index", "tied"), [(100, True), (90, False)])
def test_a_member_with_the_same_loss_is_named(index, tied):
    survey = evidence.survey(evidence.sound(1), evidence.member(2, evidence.db(index), evidence.GONE), evidence.lost(3))
    screen = screen_of(survey, decide(survey))
    assert after_cause(screen).startswith("verdict: rebuild")
    assert "  tie: " not in screen
    assert ("  tie: " in screen_of(survey, decide(survey), explain=True)) == tied


def test_notices_and_obstacles_are_kept_and_count_toward_the_height():
    notice, obstacle = "was interrupted " * 6, "m5 is unreachable " * 18
    screen = screen_of(
        *crowded("warning", "clock-skew"), unfinished=[replace(INTERRUPTED, what=notice)], needs=obstacle
    )
    assert height(screen) <= ROWS
    assert all(shows(screen, text) for text in (notice, obstacle, "warning: m1", "--explain"))


@pytest.mark.parametrize("options", [{"stream": io.StringIO}, {"explain": True}, {"one_screen": False}])
def test_pipes_explain_and_other_commands_get_every_finding(options):
    survey, verdict = crowded("warning", "clock-skew")
    screen = screen_of(survey, verdict, **options)
    assert all(finding.text in screen for finding in verdict.findings)


@pytest.mark.parametrize(("stream", "order"), [(Terminal, ["info", "danger"]), (io.StringIO, ["danger", "info"])])
def test_check_prints_dangers_last_on_a_terminal(stream, order):
    findings = [Finding(level=level, code="clock-skew", subject="m1", text="text") for level in ("danger", "info")]
    assert re.findall("danger|info", capture(lambda: check._print_findings(findings, ()), stream)) == order
