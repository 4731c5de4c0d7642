"""Run ``backup probe`` on a machine as its service would run: with the same user, variables and limits."""

import contextlib
from collections.abc import Iterator
from dataclasses import replace

from requorum.errors import RequorumError
from requorum.hosts import activity
from requorum.operations.backup.schedule import environment
from requorum.operations.backup.schedule.plan import Installation
from requorum.reasons import Reason

_MAX_TEXT = 600


def run(wanted: Installation) -> Installation:
    """Return the installation with the test's warnings and notes. Raises RequorumError if it fails."""
    machine, trial = wanted.machine, wanted.trial
    if trial is None:
        text = f"{machine.name}: the stores were not tested, because that requorum has no `backup probe`"
        return replace(wanted, problems=(*wanted.problems, Reason(code="store-not-checked", text=text)))
    paths = trial.job.paths
    variables = environment.updated_text(machine.read(wanted.job.paths.environment, private=True), trial.variables)
    with _temporary(trial), activity.waiting(machine.name, lambda: "test the stores"):
        machine.run_as_root("install", "-d", "-m755", paths.settings.parent)
        machine.run_as_root("install", "-d", "-m700", paths.settings)
        machine.run_as_root("install", "-m600", "-o", trial.job.user, "/dev/null", paths.result)
        for name, text in {**trial.private, paths.environment.name: variables}.items():
            machine.write(paths.settings / name, text, 0o600)
        machine.write(paths.service, trial.units[paths.service], 0o644)
        script = '[ ! -d "$1.d" ] || cp -RL "$1.d/." "$2.d"'  # the operator's drop-ins
        machine.run_as_root("sh", "-c", script, "sh", wanted.job.paths.service, paths.service)
        machine.run_as_root("systemctl", "daemon-reload")
        failure = ""
        try:
            machine.run_as_root("systemctl", "start", paths.service.name)
        except RequorumError as err:
            failure = err.message.removeprefix(f"{machine.name}: ")
        lines = machine.read(paths.result, private=True).splitlines()[-200:]
    said = {kind: [*_texts(lines, kind)] for kind in ("error", "hint", "warning", "note")}
    if failure:
        reasons = "; ".join(said["error"] or [line[:_MAX_TEXT] for line in lines[-1:]] or [failure])
        raise RequorumError(
            f"a timer on {machine.name} could not write its backups as {trial.job.user}: {reasons}",
            code="store-failed",
            changed="no timer was changed",
            hint="; ".join([*said["hint"], *_advice(wanted, variables)]),
        )
    warnings = [Reason(code="store-test-warned", text=f"{machine.name}: {text}") for text in said["warning"]]
    return replace(wanted, problems=(*wanted.problems, *warnings), notes=tuple(said["note"]))


def _texts(lines: list[str], kind: str) -> Iterator[str]:
    yield from dict.fromkeys(line.partition(": ")[2][:_MAX_TEXT] for line in lines if line.startswith(f"{kind}: "))


def _advice(wanted: Installation, variables: str) -> Iterator[str]:
    if wanted.uses_s3 and not environment.has_aws_login(variables):
        yield "the service has no AWS keys of its own: supply them with `--env-file FILE`"
    if wanted.uses_ssh:
        yield f"for a HOST:/PATH store, {wanted.job.user} needs the store's host key, and a key that works without an agent"


@contextlib.contextmanager
def _temporary(trial: Installation) -> Iterator[None]:
    """Remove the test's unit and credentials afterward. They are under /run, so a reboot removes them too."""
    machine, paths = trial.machine, trial.job.paths
    script = (
        'systemctl stop "${1##*/}"; systemctl reset-failed "${1##*/}"; rm -rf "$1" "$1.d" "$2" "$3" || exit; '
        'rmdir "${2%/*}"; systemctl daemon-reload'
    )
    try:
        yield
    finally:
        machine.run_as_root("sh", "-c", script, "sh", paths.service, paths.settings, paths.result)
