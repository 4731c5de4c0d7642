"""Report how each member's etcd last ended. All of this is known only from a past start, so none of it is a danger."""

from requorum.base.messages.hint import Hint
from requorum.base.messages.phrases import format_count, format_duration
from requorum.base.messages.suggestion import on_host
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import AND, INTO
from requorum.survey.evidence.advice import advice_for
from requorum.survey.evidence.model import (
    Ending,
    MemberEvidence,
    Survey,
    traits_of,
)
from requorum.verdict.checks import kubelet
from requorum.verdict.codes import FindingCode
from requorum.verdict.model import Finding

_BAD_PROGRAM_SIGNALS = (4, 11)
"""SIGILL and SIGSEGV. Once Go's runtime is up, it catches both, prints a stack trace and exits with 2."""


def findings(survey: Survey) -> list[Finding]:
    """Return the findings about the endings of all members, and about their kubelets."""
    return [
        finding
        for member in survey.members
        for finding in (*kubelet.findings(member), *of_member(member), *_outdated_settings(member))
    ]


def _outdated_settings(member: MemberEvidence) -> list[Finding]:
    """Report an etcd that was started before its settings were written, as by cloud-init at a boot."""
    config, deployment = member.known_config, member.known_deployment
    if not (member.outdated_urls and config and deployment and deployment.units):
        return []
    unit = deployment.units[0]
    text = f"etcd was started before the settings of {unit} were written, so it listens on the wrong URLs"
    evidence = f"it listens on {', '.join(member.outdated_urls)}, but the unit sets {', '.join(config.listen_urls)}"
    command = shellwords.join(["systemctl", "restart", "--no-block", *shellwords.operands(unit)])
    restart = on_host(member.host, command, purpose="apply the unit's settings", can_lose_data=True)
    fix: str | Hint = Hint(
        f"on {member.host}, run ",
        restart,
        "; if this follows a boot, order the unit after whatever writes its settings",
    )
    if any(hazard.level == "danger" for hazard in config.hazards):
        fix = "correct the dangerous settings first, because a restart would apply them"
    return [_warning("settings-not-in-effect", member, text, evidence, fix)]


def of_member(member: MemberEvidence) -> list[Finding]:
    """Return the cause of a member's last end, and whether it keeps restarting. A power cut or a stop gives nothing."""
    ending, deployment = member.ending, member.known_deployment
    if ending is None or deployment is None:
        return []
    results = _probe_faults(member, ending, in_place=not deployment.fenced_by)
    # A fence ends etcd on purpose. Without a quorum, etcd never becomes ready, so its supervisor gives up on it.
    if deployment.fenced_by or (ending.no_quorum and ending.result in ("start-timeout", "stopped")):
        return results
    results = results or _cause(member, ending)
    if ending.looping:
        fix = results[0].advice if results else _read_log(member, ending)
        text = f"etcd keeps restarting ({format_count(ending.restarts, 'restart')} so far)"
        text += f"; the last time, it {how}" if (how := ending.describe()) else ""
        results.append(_warning("restart-loop", member, text, _evidence(member, ending), fix))
    return results


def lasting_cause(member: MemberEvidence) -> Finding | None:
    """Return why kubelet is likely to stop a member's pod again after a run, or None.

    A run only sees etcd serve for a few seconds. It repairs the data, but not a probe, a limit or a cgroup driver.
    """
    ending = member.ending
    if ending is None or not traits_of(member.known_deployment).needs_kubelet:
        return None
    if faults := _probe_faults(member, ending, in_place=True):
        return faults[0]
    found = {finding.code: finding for finding in (*kubelet.findings(member), *of_member(member))}
    if kubelet.restarts_pods(member):
        return found["cgroup-driver-mismatch"]
    if ending.result == "failed" or not ending.looping:  # etcd's own errors show during the run, if they remain
        return None
    return found.get("oom-killed") or found.get("probe-killed") or found.get("restart-loop")


def _warning(code: FindingCode, member: MemberEvidence, text: str, evidence: str, fix: str | Hint) -> Finding:
    return Finding(code=code, level="warning", subject=member.name, text=text, evidence=evidence, fix=fix)


def _evidence(member: MemberEvidence, ending: Ending) -> str:
    """Return the last fatal line or, if there is none, what the supervisor recorded."""
    facts = (
        f"result {ending.supervisor_result}" if ending.supervisor_result else "",
        f"signal {ending.signal}" if ending.signal else "",
        f"exit status {ending.exit_status}" if ending.exit_status is not None else "",
        f"after {format_duration(ending.lifetime)}" if ending.lifetime else "",
        f"{format_duration(member.clock - ending.at)} ago" if 0 < ending.at <= member.clock else "",
        format_count(ending.restarts, "restart") if ending.restarts else "",
    )
    return ending.last_fatal_line or ", ".join(filter(None, facts))


def _read_log(member: MemberEvidence, ending: Ending) -> str:
    where = advice_for(member).on(member.host)
    return f"{where}run `{ending.log_command}` to read etcd's log" if ending.log_command else ""


def _cause(member: MemberEvidence, ending: Ending) -> list[Finding]:
    code: FindingCode
    text = ending.state()
    if ending.result == "out-of-memory" or ending.probably_out_of_memory:
        code, fix = "oom-killed", _more_memory(member, ending)
        text += "" if ending.memory_limit or ending.memory_scope else ", and has no memory limit of its own now"
    elif ending.result == "start-timeout":
        if ending.start_timeout == "infinity":  # the operator has lifted it since
            return []
        code, fix = "start-timed-out", _drop_in(member, "timeout", "TimeoutStartSec=infinity", "lift the timeout")
    elif ending.suspected_probes and not kubelet.restarts_pods(member):
        code, fix = "probe-killed", _more_patience(member, ending)
    elif ending.result == "killed" and ending.signal in _BAD_PROGRAM_SIGNALS:
        code, fix = "etcd-failed", _reinstall(member)
        text += ", which points to a damaged etcd binary, and not to its data"
    elif ending.result in ("failed", "killed"):
        code, fix = "etcd-failed", _read_log(member, ending)
        text += f": {ending.last_fatal_line}" if ending.last_fatal_line else ""
    else:
        return []
    return [_warning(code, member, text, _evidence(member, ending), fix)]


def _reinstall(member: MemberEvidence) -> str:
    if image := member.known_deployment.image if member.known_deployment else "":
        return f"on {member.host}, remove the image {image}, and pull or load it again"
    return f"on {member.host}, install the same version of etcd again"


def _drop_in(member: MemberEvidence, topic: str, setting: str, purpose: str) -> str:
    """Return the command that overrides a setting of the member's unit.

    The last drop-in by name wins. ``systemctl set-property`` writes one that sorts before ``override.conf``.
    """
    units = member.known_deployment.units if member.known_deployment else ()
    if not units:
        return ""
    directory = f"/etc/systemd/system/{units[0]}.d"
    write = ("printf", f"[Service]\\n{setting}\\n", INTO, f"{directory}/zz-{topic}.conf")
    command = shellwords.join(["mkdir", "-p", directory, AND, *write, AND, "systemctl", "daemon-reload"])
    return f"on {member.host}, run `{command}` to {purpose}"


def _more_memory(member: MemberEvidence, ending: Ending) -> str:
    if ending.memory_scope == "host" or not ending.memory_limit:
        return f"on {member.host}, run `ps -eo rss,pid,comm --sort=-rss | head` to find what to stop, or add memory"
    if ending.memory_setting in ("MemoryMax", "MemoryLimit"):
        return _drop_in(member, "memory", f"{ending.memory_setting}=infinity", "lift the limit")
    # etcd maps its whole db, and needs about as much again for its index and for a snapshot.
    db_size = member.readable_db.file_size if member.readable_db else 0
    size = max(4 * ending.memory_limit, 2 * db_size, 1 << 30) >> 20
    traits = traits_of(member.known_deployment)
    if traits.container:
        words = [traits.engine, "update", f"--memory={size}m", f"--memory-swap={2 * size}m", traits.container]
        return f"on {member.host}, run `{shellwords.join(words)}`, and raise the limit in the tool that created it"
    return f"raise {ending.memory_setting} to {size} MiB or more in {_definition(member)}"


def _definition(member: MemberEvidence) -> str:
    """Return where the member's container is defined."""
    path = traits_of(member.known_deployment).definition
    return f"{path} on {member.host}" if path else "the chart or Compose file"


def _more_patience(member: MemberEvidence, ending: Ending) -> str:
    names = " and ".join(probe.name for probe in ending.suspected_probes)
    return f"raise the failureThreshold of {names} in {_definition(member)}; {_read_log(member, ending)}"


def _probe_faults(member: MemberEvidence, ending: Ending, *, in_place: bool) -> list[Finding]:
    """Report the probes that cannot succeed. They do not prevent a start, but kubelet stops etcd soon after it.

    A command is offered only if the manifest is ``in_place``, because a fence moves it.
    """
    traits, faulty = traits_of(member.known_deployment), [probe for probe in ending.probes if probe.fault]
    if not faulty or not traits.needs_kubelet:
        return []
    names = " and ".join(probe.name for probe in faulty)
    fix = f"correct {names} in {_definition(member)}"
    if all(probe.wrong for probe in faulty) and in_place:
        edits = dict.fromkeys(f"s|{probe.wrong}$|{probe.right}|" for probe in faulty)
        fix = f"on {member.host}, run `{shellwords.join(['sed', '-i', '; '.join(edits), traits.definition])}`"
    verb = "keeps stopping" if ending.looping and ending.result == "stopped" else "will stop"
    text = f"kubelet {verb} etcd, because its {faulty[0].name} {faulty[0].fault}"
    evidence = f"{traits.definition}: " + "; ".join(f"{probe.name} {probe.fault}" for probe in faulty)
    return [_warning("probe-killed", member, text, evidence, fix)]
