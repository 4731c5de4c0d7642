"""A harness that runs a fleet's commands on a management cluster, and watches the pods."""

import json
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lab.lab import Lab
from lab.programs import LabError
from lab.setups.management import SETTINGS
from requorum import __version__
from requorum.base.runtime.polling import attempts
from requorum.features.fleet.jobs import protocol
from tests.limits import scaled_timeout

from .world import World, journal_lines

JOB_SECONDS = 600


@dataclass(frozen=True)
class JobFleet:
    """A fleet whose only cluster, "site", is the lab of ``world``. Its Jobs run on ``hub``."""

    name: str
    hub: Lab
    world: World

    def write(self, *, cluster=None, every=None, **settings):
        """Write fleet.yaml."""
        document = {
            "fleet": self.name,
            "every": every or {"backup": "never"},
            "clusters": [{"name": "site", "inventory": str(self.world.inventory), **(cluster or {})}],
            "kubernetes": {"image": f"localhost/requorum:{__version__}", **settings},
        }
        (self.world.folder / "fleet.yaml").write_text(json.dumps(document))

    def run(self, *args):
        """Run a fleet command that has no --engine option, and return its output."""
        return self.world.end(self.world.start("fleet", *args, inventory=False)).out

    def start(self, *args):
        """Start a fleet command on a machine that has no earlier state."""
        self.world.another_machine()
        options = ("--engine=kubernetes", "--kubeconfig", self.hub.kubeconfig, "-o", "json")
        return self.world.start("fleet", *args, *options, inventory=False)

    def end(self, child, codes=(0, 3)):
        """Wait for a command, and return the cluster's row."""
        (row,) = self.world.end(child, codes=codes, seconds=JOB_SECONDS, no_error_line=True).answer["clusters"]
        return row

    def row(self, *args, codes=(0, 3)):
        """Run a command, and return the cluster's row."""
        return self.end(self.start(*args), codes)

    def recover(self, codes=(0, 3)):
        """Run a confirmed ``fleet recover``, and return the cluster's row."""
        return self.row("recover", "--yes", "--confirm", self.name, codes=codes)

    def kubectl(self, *args, operation=""):
        """Run kubectl on the fleet's objects, or on those of one operation."""
        selector = ",".join(map("=".join, protocol.labels(self.name, operation=operation).items()))
        return self.hub.kubectl("-n", SETTINGS.namespace, *args, "-l", selector)

    def objects(self, kind, operation=""):
        """Return the fleet's objects of one kind, oldest first."""
        args = ("get", kind, "--sort-by=.metadata.creationTimestamp", "-o", "json")
        return json.loads(self.kubectl(*args, operation=operation))["items"]

    def exit_codes(self, operation):
        """Wait until the Jobs of an operation have ended, and return the exit codes of their pods."""
        for _ in attempts(scaled_timeout(JOB_SECONDS), 2):
            jobs = self.objects("jobs", operation)
            if jobs and all(job["status"].get("conditions") for job in jobs):
                states = [pod["status"]["containerStatuses"][0]["state"] for pod in self.objects("pods", operation)]
                return [state["terminated"]["exitCode"] for state in states]
        raise AssertionError(self.kubectl("describe", "jobs,pods"))

    def journals(self):
        """Return the journal of each running recovery pod, by the pid of its process on this machine."""
        found = {}
        for pid in self.hub.hosts[0].machine.pids():
            with suppress(OSError):
                if {"recover", f"--fleet-name={self.name}"} <= {*Path(f"/proc/{pid}/cmdline").read_text().split("\0")}:
                    found[pid] = journal_lines(Path(f"/proc/{pid}/root/state"))
        return found

    def wait_for_step(self, child, step):
        """Wait until a pod of the command ``child`` has begun a step, and return the pid of the pod's process."""
        for _ in attempts(scaled_timeout(JOB_SECONDS), 0.05):
            for pid, lines in self.journals().items():
                if any(step in line["step"] for line in lines):
                    return pid
            if child.process.poll() is not None:
                break
        raise AssertionError(f"no pod reached {step}\n{self.world.diagnosis(child)}")

    def wait_for_log(self, text):
        """Wait until a recovery pod has printed ``text``."""
        for _ in attempts(scaled_timeout(JOB_SECONDS), 2):
            with suppress(LabError):  # a pod that is starting has no log
                if text in self.kubectl("logs", operation="recover"):
                    return
        raise AssertionError(self.kubectl("describe", "jobs,pods"))
