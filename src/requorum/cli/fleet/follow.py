"""``requorum fleet archive --follow``."""

import contextlib
import time

from requorum.base import errors
from requorum.cli.fleet import output, scope
from requorum.cli.terminal import console
from requorum.features.fleet.local import records
from requorum.features.fleet.local.archivers import Archivers

_RELOAD_SECONDS = 60


def run(values: scope.Values) -> int:
    """Archive the selected clusters until a signal arrives. While the fleet file is invalid, its last version applies."""
    if values["engine"] == "kubernetes":
        hint = "run `requorum fleet schedule` to keep archivers running on the management cluster"
        raise errors.UsageError("--follow applies only to the local engine", hint=hint)
    scope.reject(scope.KUBERNETES_ONLY, "the Kubernetes engine", "omit it")
    scope.reject(("--output", "--textfile", "--timeout", "--wait"), "a single shipment", "omit it, or omit `--follow`")
    fleet, clusters = scope.select_with_unusable(values)
    archivers = Archivers(
        records.DirectoryRecords(records.directory_of(fleet)),
        scope.connection(values),
        output.print_result,
        parallel=values["parallel"],
        logins=values["logins"],
    )
    shown: list[str] = []
    with contextlib.suppress(KeyboardInterrupt), contextlib.closing(archivers):
        while True:
            problems = []
            try:
                clusters = scope.select_with_unusable(values)[1]
            except errors.RequorumError as err:
                problems.append(err.message)
            problems += archivers.update(clusters)
            for text in problems:
                if text not in shown:
                    console.print_lines(f"warning: {text}", err=True)
            shown = problems
            time.sleep(_RELOAD_SECONDS)
    return errors.DONE
