"""Run one case of the field campaign, and judge it from outside requorum."""

import sys
import traceback
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import pyrage

from lab.field import plane
from lab.field.faults import FAULTS
from lab.field.member import QUOTA, Member
from lab.field.site import Site
from lab.lab import Lab
from lab.programs import LabError
from requorum.base.errors import Unreachable
from requorum.features.rehearsal.load import Operation

from . import causes, outage
from .cases import Case
from .events import ATTEMPTS, EVENTS
from .operator import SUCCESS, Dialog, Operator, Situation
from .report import FieldReport
from .situation import HostSituation

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd


def run_case(case: Case, lab: str, home: Path) -> FieldReport:
    """Run a case on a new lab with the name ``lab``. Any exception counts as a failure."""
    report = FieldReport(cases=1, traits=Counter(case.traits))
    try:
        site = Site.up(lab, case.layout)
        Trial(case, Operator(site, home), report).run()
        if report.failed:
            with suppress(LabError):
                (home / "hosts.log").write_text(site.logs(100))
    except Exception as err:
        report.fail("other_failures", case.replay, str(err) if isinstance(err, LabError) else traceback.format_exc())
    finally:
        Lab.remove(lab)
    return report


def true_warnings(case: Case) -> set[str]:
    """Return the codes of the warnings that are true of a case's healthy cluster."""
    conditions = {
        "initial-cluster-state-new": case.layout.after_bootstrap != "existing",
        "known-etcd-bugs": case.layout.version.startswith(("3.4.", "3.5.")),
    }
    return {code for code, holds in conditions.items() if holds}


@dataclass
class Trial:
    """The steps of a case, which record their failures in ``report``."""

    case: Case
    operator: Operator
    report: FieldReport
    writes: list[Operation] = field(default_factory=list)
    cluster_id: int = 0
    """The ID of the cluster before the outage."""

    @property
    def site(self) -> Site:
        return self.operator.site

    @property
    def _outcomes(self) -> tuple[str, ...]:
        """How ``on-call`` may end. Once its host is fixed, a member with intact files can start by itself."""
        may_heal = self.case.damage == outage.INTACT and self.case.event in ("", "off")
        # An empty member can get its data from a leader that was elected after the power cut.
        may_heal |= self.case.event in ("remove-member", "kubeadm-reset", "blank")
        return ("Done.", "Nothing was changed.") if may_heal else ("Done.",)

    def run(self) -> None:
        """Go from a healthy cluster through an outage and a reboot to a changed setting."""
        case, site = self.case, self.site
        self.writes += site.write(10)
        self.check()
        self.survey()
        if case.backup:
            self.back_up()
        self.cluster_id, members = site.cluster_id(), site.members
        self.writes += outage.cause(
            site,
            case.damage,
            seed=case.seed,
            compact=case.old,
            fault=FAULTS.get(case.fault),
            faulty=case.faulty(members),
            event=EVENTS.get(case.event),
            struck=case.struck(members),
        )
        self.diagnose(members)
        if not self.recover(members) or not self.audit("after the recovery"):
            return
        self.writes += site.write(10)
        site.lab.cut()
        site.boot()
        site.wait_healthy()
        site.wait_plane()
        site.change_quota(site.members[case.seed % len(site.members)], 2 * QUOTA, reinstall=case.reinstall)
        self.audit("after a reboot and a changed setting")

    def check(self) -> None:
        """Require ``check`` to report nothing untrue of the healthy cluster."""
        result = self.operator.ask("check")
        raised = [finding for finding in result.report.get("findings", ()) if finding["level"] in ("warning", "danger")]
        self.report.warnings.update({finding["code"] for finding in raised})
        untrue = {
            finding["code"]: finding["text"] for finding in raised if finding["code"] not in true_warnings(self.case)
        }
        if untrue or result.code not in SUCCESS:
            self._fail("false_alarms", f"{result}{untrue}")

    def survey(self) -> None:
        """Require ``survey`` to call the cluster healthy."""
        result = self.operator.ask("survey")
        verdict = result.report.get("verdict", {})
        if result.code or verdict.get("kind") != "healthy":
            self._fail("false_alarms", f"{result}{verdict.get('summary')}")
        if verdict.get("cause"):
            self._fail("wrong_causes", f"the healthy cluster has the cause {verdict['cause']}")

    def back_up(self) -> None:
        """Require a backup that passes its test restore and has the control plane's keys.

        Its store is not one that the recovery reads.
        """
        identity = pyrage.x25519.Identity.generate()
        store, recipient = str(self.operator.home / "store"), str(identity.to_public())
        result = self.operator.ask("backup", "create", "--store", store, "--include-secrets", "--recipient", recipient)
        verification = result.report.get("verification") or {}
        if result.code or not verification.get("passed") or verification["method"] != "restore":
            self._fail("other_failures", f"{result}{result.report.get('warnings')} {verification}")
        elif control := self.case.layout.plane:
            (archive,) = Path(store).rglob("secrets.tar.zst.age")
            saved = zstd.decompress(pyrage.decrypt(archive.read_bytes(), [identity]))
            keys = self.site.members[0].path(control.key_dir)
            if missing := [name for name in plane.KEYS if (keys / name).read_bytes() not in saved]:
                self._fail("other_failures", f"the backup lacks {', '.join(missing)}")

    def diagnose(self, members: Sequence[Member]) -> None:
        """Require the first verdict to name what was injected. ``members`` includes those whose hosts are lost."""
        result = self.operator.observe("survey", "--verify")
        if not any(member.host.pid for member in members):  # no verdict is possible, so the error names the cause
            if result.code != Unreachable.exit_code:
                self._fail("wrong_causes", f"every host is off, but {result}")
            return
        verdict = result.report.get("verdict", {})
        cause = verdict.get("cause") or {}
        if self.case.fault == "full-disk" and all(map(self.site.serves, self.case.faulty(members))):
            # etcd needs no space while its db has free pages. The disk is no cause then, but must still be named.
            cause = next((finding for finding in verdict["findings"] if finding["code"] == "disk-full"), {})
        hosts = {member.name: member.host.name for member in members}
        self.report.causes[cause.get("code", "none")] += 1
        # A cause says why a member is down or serves damaged files. After any other attempt, all may serve sound ones.
        if self.case.event in ATTEMPTS.keys() - {"remove-wal"} and not cause and self.site.all_serve():
            return
        if why := causes.why_wrong(cause, causes.true_causes(self.case, members), hosts):
            self._fail("wrong_causes", why)

    def recover(self, members: Sequence[Member]) -> bool:
        """Follow ``on-call``, and return whether all remaining members serve one cluster when it ends."""
        case, site = self.case, self.site
        plane_stopped = False

        def watch():
            nonlocal plane_stopped
            # A host that is off says nothing about what requorum stops.
            if case.layout.plane and not plane_stopped and not site.plane_pids():
                plane_stopped = all(member.host.pid for member in site.members)

        dialog = self.follow(HostSituation(case, self.operator, members), watch)
        ready = site.api_ready()
        if dialog.problem or dialog.result.code not in SUCCESS or not site.all_serve():
            self._fail("dead_ends", str(dialog))
            return False
        expected = sorted(member.peer_url for member in site.members)
        if wrong := [urls for urls in map(site.voter_urls, site.members) if urls != expected]:
            self._fail("dead_ends", f"the voters are {wrong[0]}, not {expected}, after {dialog}")
            return False
        if not any(f"{outcome} The cluster is serving." in dialog.result.screen for outcome in self._outcomes):
            self._fail("false_alarms", f"on-call does not report a recovered cluster: {dialog}")
        if "$ requorum fence" in dialog.result.screen.partition(" is done; ")[2]:
            self._fail("false_alarms", f"on-call stops the cluster that it has repaired: {dialog}")
        if not ready:
            self._fail("other_failures", f"an API server was not ready when {dialog}")
        if case.layout.plane and self._was_rebuilt() and not plane_stopped:
            self._fail("other_failures", "the control plane was never stopped on all hosts")
        site.wait_plane()
        return True

    def _was_rebuilt(self) -> bool:
        """Return whether the recovery had to replace the data of all members, or did so."""
        # An attempt can bring back a quorum, which then only lacks its other members.
        had_to = self.case.damage not in ("one-member", outage.INTACT) and self.case.event not in ATTEMPTS
        return had_to or self.site.cluster_id() != self.cluster_id

    def follow(self, situation: Situation, watch=lambda: None) -> Dialog:
        """Type the one command of the outage, and record its questions and rows."""
        dialog = self.operator.on_call(situation, watch)
        self.report.dialogs.append(
            {
                "replay": self.case.replay,
                "questions": [*dialog.questions],
                "rows_to_first_question": dialog.first_rows,
                "rows": dialog.rows,
            }
        )
        return dialog

    def audit(self, when: str) -> bool:
        """Return whether every member has every acknowledged write."""
        audit = self.site.audit(self.writes)
        self.report.acknowledged = audit.acknowledged
        if audit.lost:
            why = f"{len(audit.lost)} writes from revision {audit.lost[0].revision} on are missing {when}"
            self._fail("writes_lost", why, len(audit.lost))
        for problem in audit.wrong:
            self._fail("other_failures", f"{problem} {when}")
        return not audit.lost

    def _fail(self, count: str, why: str, amount: int = 1) -> None:
        self.report.fail(count, self.case.replay, why, amount)
