"""The quick suite and the tests listed as long pass on every Python version that requorum supports."""

import os
import re
import subprocess

import pytest

from lab.tools import conda
from release import onefile
from tests.suites.__main__ import ROOT, pytest_on, suite
from tests.suites.selection import QUICK

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]


@pytest.mark.parametrize("version", onefile.PYTHONS)
def test_quick_suite_passes(version, tmp_path):
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "REQUORUM_"))}
    options = (f"--junitxml={tmp_path / 'quick.xml'}", f"--basetemp={tmp_path / 'tests'}", "-v")
    argv = pytest_on(conda.python(version), *suite(QUICK), "--long", *options)
    ended = subprocess.run(argv, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout[-8000:] + ended.stderr[-2000:]
    assert re.search(rf"^platform linux -- Python {re.escape(version)}\.", ended.stdout, re.MULTILINE)
    print(f"Python {version}: {ended.stdout.splitlines()[-1]}")
