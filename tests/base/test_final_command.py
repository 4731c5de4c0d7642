"""The last command of a script is read as the real shell runs it, or not at all."""

import subprocess
from random import Random

import pytest

from requorum.base.shell import final_command
from requorum.base.shell.words import Opaque
from requorum.deployments import command

PREAMBLES = [
    "set -e; ",
    'set -Eeuo pipefail; echo "on $HOSTNAME"; ',
    "set -euo pipefail\n\n# it's a comment\n",
    "export GOMAXPROCS=$(nproc)\n",
    "GOMAXPROCS=$(nproc) ",
    "echo 'a; b' >&2 && ",
    "umask 077 &&\n  ",
]


@pytest.mark.parametrize("preamble", PREAMBLES)
def test_an_edit_keeps_the_preparations(preamble):
    parsed = command.parse(["sh", "-c", f"{preamble}exec etcd \\\n --name='a b' # old\n"], "here")
    assert parsed.argv == ("etcd", "--name=a b")
    assert parsed.with_argv(["etcd", "--name=c"]) == ["sh", "-c", f"{preamble}exec etcd --name=c"]


@pytest.mark.parametrize(
    "script",
    [
        "cd /other; etcd",
        "export ETCD_DATA_DIR=/other; etcd",
        "ETCD_NAME=$(hostname) etcd",
        "PATH=/other; etcd",
        ". /etc/settings; etcd",
        "rm -r /data/member; etcd",
        "echo x >/etc/etcd.yaml; etcd",
        "printf -v ETCD_NAME x; etcd",
        ": ${ETCD_NAME:=a}; etcd",
        "set -a; etcd",
        "echo $(rm -r /data/member); etcd",
        "true || etcd",
        "echo | etcd",
        "if true; then etcd; fi",
        "(etcd)",
        "etcd &",
        "etcd >/log",
        "etcd --name=$NAME",
        'etcd "$@"',
        "etcd --name='a",
    ],
)
def test_anything_that_may_change_the_start_is_refused(script):
    with pytest.raises(Opaque):
        final_command.read(script)


def test_random_scripts_are_read_as_sh_runs_them():
    rng, accepted = Random(1), 0
    pieces = ["a", "b=", " ", " ", "'", '"', "\\", "\\\n", "#", "$", "$x", "\n", ";", "*", "~"]
    for _ in range(3000):
        script = "printf '%s|' - " + "".join(rng.choices(pieces, k=rng.randrange(7)))
        try:
            final = final_command.read(script)
        except Opaque:
            continue
        if final.words[:1] == ("printf",) and accepted < 200:
            ran = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
            if "Syntax error" not in ran.stderr:  # a doubled semicolon, with which nothing starts
                accepted += 1
                assert ran.stdout.split("|")[:-1] == [*final.words[2:]], script
    assert accepted == 200
