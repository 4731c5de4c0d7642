"""Tell an outside monitor that a backup succeeded, so that the monitor can raise an alarm when backups stop."""

from requorum.base.messages.phrases import format_duration
from requorum.hosts import activity, hook_process
from requorum.inventory.inventory import Inventory
from requorum.reports.backup_manifest import Manifest, Verification
from requorum.runs.hooks.preparation import PREFIX

TIMEOUT_SECONDS = 60.0


def send(
    inventory: Inventory,
    manifest: Manifest,
    verification: Verification | None,
    *,
    stored_everywhere: bool,
    seconds: float = TIMEOUT_SECONDS,
) -> str:
    """Run the inventory's heartbeat command if the backup passed a test restore and reached every configured store.

    Return a warning if the command failed, or else an empty string. The command's words and output are never logged or
    returned, because a monitor's URL is usually its only credential.
    """
    command = inventory.backups.heartbeat
    if not (command and stored_everywhere and verification and verification.passed):
        return ""
    if verification.method != "restore":
        return ""
    facts = {"CLUSTER": manifest.cluster, "BACKUP": manifest.id, "REVISION": str(manifest.revision)}
    env = {PREFIX + name: value for name, value in facts.items()}
    directory = inventory.path if inventory.path.is_dir() else inventory.directory
    try:
        with activity.waiting("this machine", lambda: "run the heartbeat command"):
            outcome = hook_process.run_locally(command, env, str(directory), seconds, lambda: False, log=False)
    except OSError as err:
        return _warning(f"could not be started: {err.strerror}")
    if outcome.how != "exited":
        return _warning(f"did not finish within {format_duration(seconds)}")
    return _warning(f"exited with status {outcome.status}") if outcome.status else ""


def _warning(failure: str) -> str:
    return f"the backup succeeded, but the heartbeat command {failure}; run that command by hand to see its output"
