"""Install a host's own backup job. Lab hosts have no cron daemon, so a job runs only on request."""

from posixpath import basename, dirname

from lab.field.install import CONTAINER
from lab.field.layout import PASSWORD, Backups
from lab.field.member import UNITS, Member, flags

UNIT = "backup-etcd"
DATE = "$(date +%Y-%m-%d-%H-%M-%S)"


def install(member: Member, backups: Backups) -> None:
    """Write the job's script, and its timer or cron entry."""
    if backups.job in ("timer", "cron"):
        member.write(backups.script, _script(member, backups), 0o700)
    if backups.job == "timer":
        member.write(f"{UNITS}/{UNIT}.service", f"[Service]\nType=oneshot\nExecStart={backups.script}\n")
        member.write(f"{UNITS}/{UNIT}.timer", "[Timer]\nOnCalendar=02:00\n\n[Install]\nWantedBy=timers.target\n")
        member.link(f"{UNITS}/timers.target.wants/{UNIT}.timer", f"{UNITS}/{UNIT}.timer")
    elif backups.job == "cron":
        member.write("/etc/cron.d/nightly", f"0 2 * * * root {backups.script} >/dev/null 2>&1\n")
    elif backups.job == "crontab":
        line = command(member, backups).replace("%", r"\%")
        member.write("/var/spool/cron/crontabs/root", f"0 2 * * * {line}\n", 0o600)


def command(member: Member, backups: Backups) -> str:
    """Return the shell command that runs the job once."""
    if backups.job == "crontab":
        path = backups.path.format(date="$(date +%F)")
        return f"mkdir -p {dirname(path)} && {_save(member, path)}"
    commands = {"timer": f"systemctl start {UNIT}", "cron": backups.script, "external": _script(member, backups)}
    return commands[backups.job]


def _script(member: Member, backups: Backups) -> str:
    path = backups.path.format(date="${STAMP}")
    lines = ["#!/bin/bash", "set -eu", f"STAMP={DATE}", f'TARGET="{dirname(path)}"', 'mkdir -p "$TARGET"']
    name = basename(path)
    if name.endswith(".zip"):
        lines += ['cd "$TARGET"', "mkdir backup", _save(member, f"backup/{name.removesuffix('.zip')}")]
        lines += [f"python3 -m zipfile -c {name} backup", "rm -r backup"]
    else:
        lines.append(_save(member, f'"$TARGET/{name}"'))
    return "\n".join(lines) + "\n"


def _save(member: Member, path: str) -> str:
    layout = member.layout
    # etcdctl rejects a flag whose variable is set, as it is in such a container.
    words = [] if layout.in_container and layout.ctl_variables else flags(member.ctl_settings)
    words += [f"--user=root:{PASSWORD}"] if layout.auth else []
    save = " ".join([layout.binaries["etcdctl"], *words, "snapshot save"])
    if layout.in_container:
        return f"docker exec {CONTAINER} {save} /tmp/snapshot.db && docker cp {CONTAINER}:/tmp/snapshot.db {path}"
    return f"ETCDCTL_API=3 {save} {path}"
