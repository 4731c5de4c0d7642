"""Run one "recover" task as a pod would, and print its result. It can halt itself like :mod:`tests.cli.halted`.

python -m tests.features.fleet.recovery_worker FLEET RECORDS DIGEST [SIGNAL EVENT KIND]
"""

import signal
import sys
from functools import partial
from pathlib import Path

import msgspec

from requorum.features.fleet import results
from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local.records import DirectoryRecords, claim
from requorum.features.fleet.reports import Approval
from requorum.features.fleet.tasks.perform import perform
from requorum.operations.hosts import HostSelection
from tests.cli.halted import halt_at

if __name__ == "__main__":
    fleet, records, digest, *halt = sys.argv[1:]
    if halt:
        halt_at(signal.Signals[f"SIG{halt[0]}"], halt[1], halt[2], 1)
    approval = Approval(digest=digest, by="approver", at=results.now())
    task = Task(operation="recover", cluster=fleet_file.load(Path(fleet)).clusters[0], batch="job", approval=approval)
    claim(Path(records), task)  # as a local worker does, so that other commands see the task
    result = perform(task, DirectoryRecords(Path(records)), HostSelection(), partial(print, file=sys.stderr), bool)
    sys.stdout.buffer.write(msgspec.json.encode(result))
