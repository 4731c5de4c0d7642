"""The runbook's command that stops a control-plane pod by hand."""

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from requorum.deployments.controlplane import programs
from requorum.deployments.staticpod.values import ControlPod
from requorum.runs.support import manual_commands


@pytest.mark.parametrize("program", programs.COMPONENTS)
def test_pkill_pattern_is_the_name_that_the_kernel_reports(tmp_path, program):
    """``pkill -x`` compares with /proc/PID/comm, which Linux truncates."""
    (tmp_path / program).symlink_to(shutil.which("sh"))
    argv = ["sh", "-c", "echo; read line"]
    with subprocess.Popen(argv, executable=tmp_path / program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        name = Path(f"/proc/{child.pid}/comm").read_text().strip()
    pod = ControlPod(manifest="pod.yaml", program=program, pod=program, namespace="kube-system", socket="")
    assert shlex.split(manual_commands.stop_pod(pod), comments=True) == ["pkill", "-TERM", "-x", name]
