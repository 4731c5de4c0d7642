"""cron jobs and the UPS hook find the program. The hook powers its machine off, so only lab hosts run it."""

import re
import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.hosts import machine
from requorum.hosts.launchers import SEARCH_PATH
from requorum.operations.support import cron

ROOT = Path(__file__).parents[2]


def install(directory, interpreter="/bin/sh"):
    directory.mkdir(parents=True)
    (directory / "requorum").write_text(f'#!{interpreter}\necho "$1" >>"$HOME/ran"\n')
    (directory / "requorum").chmod(0o755)


@pytest.mark.parametrize("page", ["howto/prepare.md", "howto/prepare.zh-CN.md"])
@pytest.mark.parametrize("directory", [".local/bin", "bin"])
def test_the_documented_cron_lines_run(tmp_path, page, directory):
    install(tmp_path / directory)
    for line in re.findall(r"(?m)^[\d*].* \* .*", (ROOT / "docs" / page).read_text()):
        subprocess.run(
            ["sh", "-c", line.split(None, 5)[5]], env={"HOME": tmp_path, "PATH": "/usr/bin:/bin"}, check=True
        )
        assert not list(cron.check_crontab(line))
    assert (tmp_path / "ran").read_text().split() == ["check", "check"]


@pytest.mark.parametrize(
    ("crontab", "broken"),
    [
        ("PATH={0}\n*/5 * * * * requorum check", True),
        ("PATH=$HOME/bin\n@daily NO_COLOR=1 requorum check", True),
        ("@daily {0}/requorum check", True),
        ("@daily ~/stale/requorum check", True),
        ('PATH = "{0}/bin"\n0 6 * * 1 requorum check', False),
        ("@daily $HOME/bin/requorum check", False),
        ("# * * * * requorum check", False),
    ],
)
def test_cron_job_that_cannot_start_is_a_warning(tmp_path, monkeypatch, crontab, broken):
    monkeypatch.setenv("HOME", str(tmp_path))
    install(tmp_path / "bin", "/bin/sh -e")
    install(tmp_path / "stale", tmp_path / "removed-python")
    assert [finding.level for finding in cron.check_crontab(crontab.format(tmp_path))] == ["warning"] * broken


@given(st.lists(st.sampled_from(["@daily ", "* ", "PATH=", "requorum ", "$HOME", *"~/'\n\0:é"]), max_size=12))
def test_arbitrary_crontabs_do_not_crash(parts):
    assert {finding.code for finding in cron.check_crontab("".join(parts))} <= {"cron-misconfigured"}


def test_the_shipped_files_agree_with_the_code():
    hook, unit = ((ROOT / "contrib/ups" / name).read_text() for name in ("requorum-ups", "requorum-startup.service"))
    assert all(f"PATH={SEARCH_PATH}\n" in text for text in (hook, unit))
    assert " || ".join(machine.POWER_OFF) in " ".join(hook.split())
