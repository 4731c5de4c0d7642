"""Find the cron jobs and timers that save etcd snapshots. Runs on the hosts.

Invariant: a user who cannot change etcd's data cannot add a recovery source. So the files of such a user's job, and
such a user's files in a shared directory, are reported but not searched.
"""

from __future__ import annotations

import functools
import glob
import os
import pwd
import re
import stat
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from requorum.hosts.parallel import Task
from requorum.survey.evidence.leftovers import BackupJob
from requorum.survey.readers.backup_scripts import find_targets, read_text

MAX_JOBS = 200
MAX_TARGETS = 8
SEARCH_SECONDS = 10.0
"""The time limit for all jobs together. Backups often go to a network mount, which may hang after a power cut."""
_SYSTEM_TABLES = ("etc/crontab", "etc/cron.d/*")
_USER_TABLES = ("var/spool/cron/*", "var/spool/cron/crontabs/*", "var/spool/cron/tabs/*")
_UNIT_DIRECTORIES = (
    "etc/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
)
_SCHEDULED = re.compile(r"(?:@\w+|[\d*]\S*(?:\s+\S+){4})\s+(.+)")
_SETTING = re.compile(r"(\w+)\s*=\s*(.*)")


@dataclass(frozen=True)
class _Job:
    """A scheduled command. ``author`` is the user who can edit it, and ``user`` is the one who runs it."""

    path: str
    script: str
    user: str = "root"
    author: str = "root"


def find(data_dir: str, root: str = "/") -> tuple[BackupJob, ...]:
    """Return each place that a scheduled job saves snapshots to. ``root`` is the directory that contains ``etc``."""
    trusted = {0, os.stat(data_dir).st_uid} if os.path.exists(data_dir) else {0}
    jobs = [*_cron_jobs(root), *_timer_jobs(root)]
    jobs = sorted(jobs, key=lambda job: "etcd" not in job.path + job.script)[:MAX_JOBS]
    tasks = [Task(functools.partial(_places_of, job, trusted), daemon=True) for job in jobs]
    deadline = time.monotonic() + SEARCH_SECONDS
    found: list[BackupJob] = []
    for job, task in zip(jobs, tasks):
        if task.wait(deadline - time.monotonic()):
            found += task.result()
        else:
            found.append(BackupJob(job=job.path, pattern="", skipped="a directory that it uses does not respond"))
    return tuple(dict.fromkeys(found))


def _places_of(job: _Job, trusted: Collection[int]) -> list[BackupJob]:
    uid, home = _account(job.user)
    targets = find_targets(job.script, home)
    # The final wildcard matches a file that the job compresses or rotates afterward.
    patterns = [f"{path.rstrip('*')}*" for path in targets if re.match(r"/[^*]", path) and path.isprintable()]
    if targets and not patterns:
        return [BackupJob(job=job.path, pattern="", skipped="it computes its destination")]
    places = []
    for pattern in [*dict.fromkeys(patterns)][:MAX_TARGETS]:
        skipped = ""
        if _account(job.author)[0] not in trusted:
            skipped = f"it belongs to the user {job.author}"
        elif any(_may_be_planted(path, {uid, *trusted}) for path in glob.glob(pattern)):
            skipped = "another user owns a file there"
        places.append(BackupJob(job=job.path, pattern=pattern, skipped=skipped))
    return places


def _may_be_planted(path: str, owners: Collection[int]) -> bool:
    """Return whether a path leads through an entry of another user in a directory that everyone can write to."""
    while path != (parent := os.path.dirname(path)):
        try:
            if os.stat(parent).st_mode & stat.S_IWOTH and os.lstat(path).st_uid not in owners:
                return True
        except OSError:
            return False  # rotated out meanwhile
        path = parent
    return False


def _account(user: str) -> tuple[int, str]:
    """Return a user's ID and home directory."""
    try:
        entry = pwd.getpwnam(user)
    except (KeyError, ValueError):
        return -1, "*"
    return entry.pw_uid, entry.pw_dir


def _files(root: str, *patterns: str) -> list[str]:
    return [path for pattern in patterns for path in sorted(glob.glob(os.path.join(glob.escape(root), pattern)))]


def _cron_jobs(root: str) -> Iterator[_Job]:
    for path in _files(root, *_SYSTEM_TABLES):
        yield from _table_jobs(path, "")
    for path in _files(root, *_USER_TABLES):
        yield from _table_jobs(path, os.path.basename(path))
    for path in _files(root, "etc/cron.*ly/*"):
        yield _Job(path, path)


def _table_jobs(path: str, owner: str) -> Iterator[_Job]:
    """Yield a crontab's jobs. Without an ``owner``, each line names its user."""
    variables = ""
    for line in map(str.strip, read_text(path).splitlines()):
        if setting := _SETTING.match(line):
            variables += f"{setting[1]}={setting[2]}\n"
        elif (entry := _SCHEDULED.match(line)) and owner:
            yield _Job(path, variables + entry[1], user=owner, author=owner)
        elif entry:
            user = entry[1].split()[0]
            yield _Job(path, variables + entry[1][len(user) :], user=user)


def _timer_jobs(root: str) -> Iterator[_Job]:
    """Yield the service of each timer as a script. A disabled timer counts, because its backups may remain."""
    timers = _files(root, *(f"{directory}/*.timer" for directory in _UNIT_DIRECTORIES))
    for name, path in {os.path.basename(path): path for path in reversed(timers)}.items():
        service = dict(_unit_settings(root, name)).get("Unit", f"{name.rpartition('.')[0]}.service")
        settings = [*_unit_settings(root, service)]
        lines = ["cd /"]
        for prefix, command in (("WorkingDirectory", "cd "), ("Environment", "export "), ("EnvironmentFile", ". ")):
            lines += [command + value.lstrip("-") for key, value in settings if key == prefix]
        lines += [value.lstrip("-@+!:") for key, value in settings if key.startswith("ExecStart")]
        script = re.sub("%(.)", lambda match: "%" if match[1] == "%" else "*", "\n".join(lines).replace("$$", "$"))
        yield _Job(path, script, user=dict(settings).get("User") or "root")


def _unit_settings(root: str, unit: str) -> Iterator[tuple[str, str]]:
    names = (glob.escape(unit), glob.escape(re.sub(r"@.*\.", "@.", unit)))
    main = _files(root, *(f"{directory}/{name}" for name in names for directory in _UNIT_DIRECTORIES))[:1]
    for path in (*main, *_files(root, f"{_UNIT_DIRECTORIES[0]}/{names[0]}.d/*.conf")):
        for line in read_text(path).replace("\\\n", " ").splitlines():
            if setting := _SETTING.match(line.strip()):
                yield setting[1], setting[2]
