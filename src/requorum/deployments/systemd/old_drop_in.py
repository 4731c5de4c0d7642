"""Examine the drop-in to which earlier releases copied a unit's ExecStart. It hides later edits of the unit."""

from requorum.deployments.config import Hazard
from requorum.deployments.settings import EDITED
from requorum.deployments.systemd.editing import Draft, Reader, Written, is_same
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.wrappers import programs
from requorum.hosts.connection import Connection
from requorum.hosts.system import systemd


def path_in(deployment: SystemdDeployment) -> str:
    """Return the path of the drop-in, or an empty string if the unit has none."""
    return next((path for path in deployment.unit_files if path.endswith(f"/{systemd.SETTINGS}")), "")


def compare(host: Connection, deployment: SystemdDeployment, reader: Reader) -> tuple[Draft, dict[str, str], list[str]]:
    """Return a draft without the drop-in, the settings that runs made in it, and the edits that it hides."""
    path, draft = path_in(deployment), Draft(host, deployment, reader)
    effective = draft.read()
    draft.texts = {path: ""}
    own = draft.read()
    if effective is None or own is None:
        return draft, {}, [] if effective is own else ["the start command"]
    times = programs.modified_at(host, [*deployment.unit_files, *own.files])
    edited = any(time > times.get(path, 0) for time in times.values())
    old, new = effective.values, own.values
    differing = [name for name in old | new if not is_same(old.get(name, ""), new.get(name, ""))]
    kept = {name: old[name] for name in differing if _is_from_run(name, effective, own, edited=edited)}
    hidden = [name for name in differing if name not in kept]
    return draft, kept, hidden + ["the start command"] * (effective.rest != own.rest)


def _is_from_run(name: str, effective: Written, own: Written, *, edited: bool) -> bool:
    """Return whether a run, and not a later edit, made a setting differ between the drop-in and the unit."""
    if name not in EDITED or name not in effective.values:
        return False
    # Only the file times can tell these two apart. A changed state or token has no effect on a member that has data.
    return not (edited and name in own.values and name in ("quota-backend-bytes", "initial-cluster"))


def hazards(host: Connection, deployment: SystemdDeployment, reader: Reader) -> tuple[Hazard, ...]:
    """Return a warning if the unit has the drop-in and it hides an edit, or a note if it hides none yet."""
    if not (path := path_in(deployment)):
        return ()
    _, _, hidden = compare(host, deployment, reader)
    effect = f"hides a change to {', '.join(hidden)} in" if hidden else "can hide later changes to"
    return (
        Hazard(
            kind="old-drop-in",
            setting="a drop-in from an earlier release",
            where=path,
            effect=f"it {effect} {deployment.unit}",
            remedy="run `requorum harden` to move its settings into the unit and remove it",
            level="warning" if hidden else "info",
        ),
    )
