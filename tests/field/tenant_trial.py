"""Run one case in containers or a StatefulSet, and judge it from outside requorum."""

import re
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from lab.field.project import Project
from lab.field.statefulset import StatefulSet
from lab.lab import Lab
from lab.programs import LabError
from requorum.base.errors import UsageError

from . import causes, outage, platforms
from .cases import TenantCase
from .operator import SUCCESS, Operator, Result
from .report import FieldReport
from .situation import TenantSituation
from .trial import Trial

HOST_TOOLS = re.compile(r"\b(sudo|kubeadm|systemctl|journalctl)\b")
PROGRESS = re.compile(r"(waiting for .+|working) \(\d|\s+on .+: sudo$")
"""A line that says what requorum itself is running, which is no advice."""


def run_tenant_case(case: TenantCase, lab: Lab, home: Path) -> FieldReport:
    """Run a case on a lab that others may use meanwhile. Any exception counts as a failure."""
    report = FieldReport(cases=1, traits=Counter(case.traits))
    try:
        with (Project if case.platform == platforms.CONTAINERS else StatefulSet)(lab, case.layout) as site:
            try:
                TenantTrial(case, Operator(site, home, site.selection), report).run()
            finally:
                with suppress(LabError):
                    (home / "members.log").write_text(site.logs(100))
    except Exception as err:
        report.fail("other_failures", case.replay, str(err) if isinstance(err, LabError) else traceback.format_exc())
    return report


def required_hazards(case: TenantCase) -> set[str]:
    """Return the names of the hazards that ``check`` must report for a case's healthy cluster."""
    layout = case.layout
    if case.platform == platforms.CONTAINERS:
        conditions = {"no-volume": layout.storage == "none"}
    else:
        conditions = {
            "stop-hook": layout.removes_members,
            "claims-deleted": layout.when_scaled == "Delete",
        }
    return {name for name, holds in conditions.items() if holds}


def host_advice(result: Result) -> list[str]:
    """Return the lines and messages of a command that name a tool which only a host's administrator has."""

    def sentences(value) -> Iterator[str]:
        if isinstance(value, dict | list):
            for item in value.values() if isinstance(value, dict) else value:
                yield from sentences(item)
        elif isinstance(value, str) and " " in value:
            yield value

    lines = [line for line in result.screen.splitlines() if not PROGRESS.match(line)]
    return [*filter(HOST_TOOLS.search, [*lines, *sentences(result.report)])]


class TenantTrial(Trial):
    """The steps of a case, where they differ from those on hosts."""

    def run(self) -> None:
        """Go from a healthy cluster through an outage to a restart or an upgrade."""
        case, site = self.case, self.site
        self.writes += site.write(10)
        if case.layout.old:
            self.writes += site.age()
        self.check()
        self.writes += outage.cause_in_tenant(site, case.damage, case.seed)
        self.diagnose()
        configuration = site.configuration()
        recovered = self.recover()
        if advice := {line for result in self.operator.history for line in host_advice(result)}:
            self._fail("other_failures", f"the advice is for hosts: {sorted(advice)}")
        if not recovered or not self.audit("after the recovery"):
            return
        if leftovers := site.leftovers():
            self._fail("other_failures", f"the recovery left {', '.join(leftovers)}")
        if (changed := site.configuration()) != configuration:
            self._fail("other_failures", f"the recovery changed {configuration} to {changed}")
        if (voters := site.voters()) != case.layout.members:
            self._fail("other_failures", f"the recovered cluster has {voters} voters")
        self.writes += site.write(10)
        site.redeploy()
        self.audit("after a restart or an upgrade")

    def check(self) -> None:
        """Require ``check`` to report the layout's hazards, and nothing untrue."""
        result, required = self._ask("check"), required_hazards(self.case)
        raised = {
            finding["name"] if finding["code"] == "hazardous-setting" else finding["code"]: finding["text"]
            for finding in result.report.get("findings", ())
            if finding["level"] in ("warning", "danger")
        }
        self.report.warnings.update(raised.keys())
        true = {*required, "initial-cluster-state-new"}
        if platforms.version_of(self.site.lab).startswith(("3.4.", "3.5.")):
            true.add("known-etcd-bugs")
        untrue = {name: text for name, text in raised.items() if name not in true}
        if untrue or result.code not in ((1,) if "no-volume" in required else SUCCESS):
            self._fail("false_alarms", f"{result}{untrue}")
        if missing := required - raised.keys():
            self._fail("other_failures", f"check does not report {', '.join(sorted(missing))}")

    def diagnose(self) -> None:
        """Require the first verdict to name what was injected, unless that was checked before.

        Containers that are selected by name cannot be surveyed while they do not exist. The check then waits until
        the operator has created them as the guide says.
        """
        if self.report.causes:
            return
        result = self.operator.observe("survey", "--verify")
        if result.code == UsageError.exit_code and self.case.damage == "compose-down":
            return
        cause = result.report.get("verdict", {}).get("cause") or {}
        self.report.causes[cause.get("code", "none")] += 1
        if why := causes.why_wrong(cause, causes.true_tenant_causes(self.case, self.site.members), self.site.names):
            self._fail("wrong_causes", why)

    def recover(self) -> bool:
        """Follow ``on-call``, and return whether every member serves in its own container when it ends."""
        dialog = self.follow(TenantSituation(self.site, self.diagnose))
        if dialog.problem or dialog.result.code not in SUCCESS or not self.site.all_serve():
            self._fail("dead_ends", str(dialog))
            return False
        if not self.report.causes:
            self._fail("wrong_causes", "no survey was possible before the recovery")
        # A container without a volume is as much in danger after the recovery as before it.
        in_danger = "no-volume" in required_hazards(self.case)
        if not in_danger and "Done. The cluster is serving." not in dialog.result.screen:
            self._fail("false_alarms", f"on-call does not report a recovered cluster: {dialog}")
        return True

    def _ask(self, *words: str) -> Result:
        """Run a command before the outage. If it cannot tell which containers are meant, select them as it says."""
        result = self.operator.ask(*words)
        if result.code != UsageError.exit_code or self.case.platform != platforms.CONTAINERS:
            return result
        for printed in re.findall(r"`([^`]+)`", " ".join(result.screen.split())):
            option, _, names = printed.partition(" ")
            if self.case.layout.neighbor and option == "--container" and sorted(names.split(",")) == self.site.members:
                self.operator.hosts = ("--hosts", self.site.host.name, option, names)
                return self.operator.ask(*words)
        return result
