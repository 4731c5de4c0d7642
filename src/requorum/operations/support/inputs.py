"""Find what the operator named: a local path, ``HOST:/PATH``, or a stored backup. Nothing here is public."""

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TypeVar, cast

from requorum.base import interfaces
from requorum.base.errors import Refused, RequorumError, UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.hosts.location import Location, parse_location
from requorum.hosts.system.commands import ProgramError
from requorum.hosts.system.files import list_dir
from requorum.inventory.find import DEFAULT_FILES
from requorum.operations import hosts, recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.survey.datafiles import layouts, workspace
from requorum.survey.datafiles.copies import map_strings
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.files import DataFiles, is_in_use
from requorum.survey.datafiles.unpacking.names import without_suffix
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import BACKUP_NAME, cluster_in

T = TypeVar("T")

FORMS = "a data dir, db, snapshot, WAL directory, HOST:/PATH, backup ID or `latest`"
_REMOTE = re.compile(r"[^/ ]+:/")


def is_remote(text: str) -> bool:
    """Return whether ``text`` is ``HOST:/PATH``. A file on this machine wins."""
    return bool(_REMOTE.match(text)) and not exists(text)


def is_backup_name(text: str) -> bool:
    """Return whether ``text`` is ``[NAME/]latest`` or ``[NAME/]ID``. A file on this machine wins."""
    return bool(BACKUP_NAME.fullmatch(text)) and not exists(text)


def exists(text: str) -> bool:
    """Return whether a path, or the archive that it is a part of, may exist on this machine."""
    for path in (text, without_suffix(text)):
        try:
            os.lstat(path)
        except (FileNotFoundError, NotADirectoryError):
            continue
        except OSError:
            pass  # permissions hide the answer, and reading the path reports that
        return True
    return False


@contextlib.contextmanager
def open_inputs(where: HostSelection | None, identities: Sequence[Path] = ()) -> Iterator["NamedInputs"]:
    """Yield the inputs of a command that needs hosts only to reach files. Errors show the names as they were given."""
    where = where or HostSelection()
    where = replace(where, identities=tuple(dict.fromkeys((*identities, *where.identities))))
    with DataFiles(where.identities) as files, contextlib.ExitStack() as cleanup:
        inputs = NamedInputs(where, files, cleanup)
        try:
            yield inputs
        except RequorumError as err:
            err.message = files.as_given(err.message)
            err.hint = err.advice.edited(
                files.as_given, lambda it: replace(it, argv=tuple(map(files.as_given, it.argv)))
            )
            raise
        inputs.report_unused_options()


class NamedInputs:
    """The files that a command was given. The inventory is loaded only if a name needs it.

    ``caveats`` collects what the operator should know about the stored backups that were chosen. ``latest_from`` is
    the search that chose ``latest``, whose result depends on every one of its stores.
    """

    def __init__(self, where: HostSelection, files: DataFiles, cleanup: contextlib.ExitStack) -> None:
        self.where, self.files, self._cleanup = where, files, cleanup
        self.caveats: list[Reason] = []
        self.latest_from: StoreSearch | None = None
        self.used_stores = self.used_hosts = self._copied = False

    @cached_property
    def cluster(self) -> ClusterAccess | None:
        """The cluster of the inventory, if there is one."""
        if not self.where.given and not any(map(os.path.isfile, DEFAULT_FILES)):
            return None
        access = self._cleanup.enter_context(hosts.open_cluster(self.where))
        self.files.attach(access.connections)
        self.used_hosts = True
        return access

    def require_cluster(self, name: str, alternative: str = "") -> ClusterAccess:
        """Return the cluster. Raises UsageError if there is no inventory."""
        if not self.cluster:
            hint = f"add `-i INVENTORY` or `--hosts A,B,C`{alternative}"
            raise UsageError(f"{name!r} needs the cluster's hosts", hint=hint)
        return self.cluster

    def locate(self, text: str) -> Location:
        """Return where a name points. A stored backup gets its ``NAME/ID``. Raises UsageError."""
        if is_remote(text):
            names = self.require_cluster(text).connections.names()
            if not (location := parse_location(text, names)).host:
                raise UsageError(f"{text}: unknown host", hint=f"known hosts: {', '.join(names)}")
            return Location("", location.path) if self.files.host(location.host).local else location
        if is_backup_name(text):
            inventory = self.cluster.inventory if self.cluster else None
            search = recovery_stores.search_to_name(inventory, self.where.stores, self.where.cluster)
            named = interfaces.stores.resolve_name(self.files, search, text)
            self.caveats += named.caveats
            self.used_stores = True
            if text.rpartition("/")[2] == "latest":
                self.latest_from = replace(search, name=cluster_in(named.path))
            return Location("", named.path)
        return Location("", text)

    def local(self, location: Location, *, stopped: bool) -> Path:
        """Return a path on this machine with the same contents. :meth:`DataFiles.contents` opens it if it is packed.

        With ``stopped``, raises Refused if etcd is using a remote data dir, because its copy would not show that.
        """
        host, path = self.files.host(location.host), Path(location.path)
        with reading(str(location)):
            if location.data_origin == "stored-backup" or not location.host:
                return path if location.data_origin == "stored-backup" else layouts.set_aside_in(host, path)
            member = layouts.find(host, path)
            if not member and host.call(list_dir, path):
                raise UsageError(f"{location} is not an etcd data dir", hint=f"name {FORMS}")
            used = member.directory if member else path.parent if path.name == "db" else None
            if stopped and used and is_in_use(host, str(used)):
                hint = "stop etcd first, or take a snapshot with `requorum backup create` and name that"
                raise Refused(f"{location} is in use by a running process", code="member-running", hint=hint)
            self._announce_copy()
            if member:
                return layouts.copy_here(self.files, host, member)
            file = without_suffix(location.path)
            if path.name == "db":
                return self.files.local_path(host, file)
            return Path(f"{self.files.mirror(host).copy_file(file)}{location.path.removeprefix(file)}")

    def local_paths(self, names: Sequence[Path], *, stopped: bool) -> list[Path]:
        """Locate each name, and bring it to this machine. See :meth:`local`."""
        return [self.local(self.locate(str(name)), stopped=stopped) for name in names]

    def store_search(self) -> StoreSearch:
        """Return the stores for a survey of files to choose from. Raises UsageError if the cluster's name is unclear."""
        inventory = self.cluster.inventory if self.cluster else None
        search = recovery_stores.search_to_name(inventory, self.where.stores, self.where.cluster)
        self.used_stores = True
        if not search.name:
            names = sorted({cluster_in(path) for path in self.files.stores(search.stores).all_paths()})
            if len(names) > 1:
                problem = f"the stores have backups of {len(names)} clusters ({abridged(names)})"
                raise UsageError(problem, hint="name the cluster with `--cluster NAME`")
            search = replace(search, name=names[0] if names else "etcd")
        return replace(search, automatic=True)

    def shown(self, value: T) -> T:
        """Return a report with the operator's names in place of the paths of local copies."""
        return cast("T", map_strings(value, self.files.as_given)) if self._copied else value

    def tell_caveats(self) -> None:
        """Print the caveats, for a command whose report has no place for them."""
        for caveat in self.caveats:
            self.where.tell(f"warning: {caveat.text}")
        self.caveats.clear()

    def report_unused_options(self) -> None:
        """Name the options that no input needed."""
        where = self.where
        if where.stores and not self.used_stores:
            where.tell("note: --store is not used, because no input is `latest` or the ID of a stored backup")
        if (where.hosts or (where.inventory_path and where.typed)) and not self.used_hosts:
            option = "--hosts" if where.hosts else "--inventory"
            where.tell(f"note: {option} is not used, because every input is on this machine")

    def _announce_copy(self) -> None:
        if not self._copied:
            self.where.tell(workspace.copies_note("To read the files of a host"))
        self._copied = True


@contextlib.contextmanager
def reading(name: str, forms: str = FORMS) -> Iterator[None]:
    """Convert a failure to read or copy an input to a RequorumError. ``forms`` lists what can be named."""
    try:
        yield
    except CannotUnpack as err:
        raise RequorumError(f"cannot copy {name}: {err.problem}", hint=err.advice) from err
    except FileNotFoundError as err:
        raise UsageError(f"cannot read {name}: {err.filename or 'it'} does not exist", hint=f"name {forms}") from err
    except (OSError, ProgramError) as err:
        raise RequorumError(f"cannot read {name}: {err}") from err
