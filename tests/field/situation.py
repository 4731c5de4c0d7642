"""What the operator of each platform knows about a case, and does by hand while ``on-call`` waits."""

from collections.abc import Callable, Sequence

from lab.field.faults import FAULTS
from lab.field.member import Member
from lab.field.project import Project
from lab.field.tenant import Tenant
from lab.programs import LabError

from . import screens
from .cases import Case
from .operator import GivesUp, Operator, Situation

ANSWERS = {"off": "off", "gone": "gone", "blank": "reinstalled", "uninstalled": "reinstalled"}
"""The operator's answer about a host that was lost in each way."""


class HostSituation(Situation):
    """An outage on hosts. ``members`` includes those whose hosts are lost."""

    def __init__(self, case: Case, operator: Operator, members: Sequence[Member]):
        struck = case.struck(members) if case.event in ANSWERS else []
        super().__init__([it.host.name for it in members], {it.host.name: ANSWERS[case.event] for it in struck})
        if case.event != "off":
            self.dead_members = [other.name_of(member) for member in struck for other in members]
        self._case, self._operator = case, operator
        self._faulty = case.faulty(members)
        self._off = struck if case.event == "off" else []
        self._blank = struck if ANSWERS.get(case.event) == "reinstalled" else []

    def prepare(self, lines: Sequence[str], commands: Sequence[tuple[str, str]]) -> bool:
        """Power on the hosts that are off, install etcd on a blank host, or undo a fault that no command can fix."""
        site, note, fault = self._operator.site, self._operator.note, FAULTS.get(self._case.fault)
        if self._off:
            note(f"the operator powers on {', '.join(member.host.name for member in self._off)}\n")
            site.boot()
            self._off, self.lost = [], {}
            return True
        for member in self._blank:
            if way := screens.installation(lines, member.host.name):
                note(f"{member.host.name}: the lab's installer stands in for {way}\n")
                site.install_etcd(member, join=way != screens.BY_HAND)
                self._blank.remove(member)
                return True
        if self._faulty and fault.undo and not (fault.may_be_printed and commands):
            for member in self._faulty:
                note(f"{member.host.name}: the site undoes {self._case.fault}\n")
                fault.undo(site, member)
            self._faulty = []
            return True
        return False


class TenantSituation(Situation):
    """An outage in containers or a StatefulSet. ``fixed`` is called after each fix by hand."""

    def __init__(self, site: Tenant, fixed: Callable[[], None]):
        super().__init__([site.host.name], default_host=site.host.name)
        self._site, self.fixed = site, fixed

    def run(self, operator: Operator, host: str, command: str) -> None:
        """Run a printed command in the project's directory, or else on the operator's machine, which has kubectl."""
        operator.note(f"# {command}\n")
        if isinstance(self._site, Project):
            try:
                operator.note(self._site.shell(command))
            except LabError as err:
                raise GivesUp(f"`{command}` failed: {err}") from err
            return
        ended = self._site.lab.operator(["sh", "-c", command], env=operator.env, capture_output=True, text=True)
        operator.note(ended.stdout + ended.stderr)
        if ended.returncode:
            raise GivesUp(f"`{command}` failed: {ended.stderr}")
