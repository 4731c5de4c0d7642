"""Generate write load on a lab's members over TLS, and audit the acknowledged writes.

This module reuses the writers and audit of :mod:`requorum.features.rehearsal`, with client certificates and a unique key prefix
per run. Each request is recorded as one line of JSON, in the order in which the responses arrived.
"""

import dataclasses
import functools
import json
import os
import secrets
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from types import FrameType
from typing import Any, TextIO

from lab.field.site import Site
from lab.lab import Lab
from lab.machines import network
from lab.programs import LabError
from requorum.base.runtime.polling import attempts
from requorum.features.rehearsal import audit as auditor
from requorum.features.rehearsal.audit import Audit
from requorum.features.rehearsal.gateway import RequestFailed
from requorum.features.rehearsal.load import Load, Operation

TICK_SECONDS = 0.1
AUDIT_SECONDS = 300
ROOT = Path(__file__).resolve().parent.parent


def tls_context(lab: Lab) -> ssl.SSLContext:
    """Return a TLS context with the lab's CA and node1's admin certificate."""
    context = ssl.create_default_context(cafile=str(lab.pki / "ca.pem"))
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Kubespray's CA has no key usage, which Python 3.13 requires
    context.load_cert_chain(lab.pki / "admin-node1.pem", lab.pki / "admin-node1-key.pem")
    return context


def write(lab: Lab, operations_file: Path, *, count: int, seconds: float, seed: int, patience: int) -> int:
    """Send writes to the lab's members, and return the number that were acknowledged.

    The writers stop after ``seconds``, on SIGTERM, or when none gets a response. Finished operations are appended to
    ``operations_file``, which is synced before returning. If this process is killed, the operations from the last 0.1 s
    are not recorded.
    """
    stopping = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, functools.partial(_stop, stopping))
    if site := Site.of(lab):
        return _write_to_site(site, operations_file, seconds, stopping)
    load = Load(
        list(lab.endpoints.values()),
        writers=count,
        seed=seed,
        prefix=f"{secrets.token_hex(4)}-",
        max_failures=patience,
        context=tls_context(lab),
    )
    deadline = time.monotonic() + seconds
    written = 0
    with operations_file.open("a") as file:
        load.start()
        while time.monotonic() < deadline and not stopping.wait(TICK_SECONDS) and _is_writing(load):
            written += _append(file, load.operations[written:])
        load.stop()
        _append(file, load.operations[written:])
        os.fsync(file.fileno())
    # Python would restore the default handler during exit, and a late SIGTERM would then look like a failure.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    return load.acknowledged


def _write_to_site(site: Site, operations_file: Path, seconds: float, stopping: threading.Event) -> int:
    """Write with the site's own client, because a layout may have no JSON gateway."""
    deadline, written = time.monotonic() + seconds, 0
    with operations_file.open("a") as file:
        while time.monotonic() < deadline and not stopping.is_set():
            written += _append(file, site.write(50))
    return written


def read(paths: Iterable[Path]) -> list[Operation]:
    """Return the operations recorded in ``paths``. Raises LabError if a line is invalid."""
    operations = []
    for path in paths:
        for number, line in enumerate(path.read_text().splitlines(), 1):
            try:
                operations.append(Operation(**json.loads(line)))
            except (ValueError, TypeError) as err:
                raise LabError(f"{path}:{number}: invalid operation record") from err
    return operations


def audit(lab: Lab, operations: Iterable[Operation], hosts: Iterable[str] = ()) -> Audit:
    """Check each member separately for every acknowledged write. ``hosts`` limits the check to those hosts."""
    names = list(hosts) or list(lab.endpoints)
    if site := Site.of(lab):
        return site.audit(list(operations), [lab.host(name).name for name in names])
    try:
        return auditor.audit(list(operations), {name: lab.endpoints[name] for name in names}, tls_context(lab))
    except RequestFailed as err:
        raise LabError(f"a member did not respond: {err}", "start all members first") from err


def to_json(result: Audit) -> str:
    """Return an audit result as JSON."""
    return json.dumps(dataclasses.asdict(result), indent=1)


def start(
    lab: Lab, operations_file: Path, *, count: int = 8, seconds: float = 120, seed: int = 1, patience: int = 3
) -> "subprocess.Popen[bytes]":
    """Start the writers in a child process in the lab's network namespace. Use :func:`stop` to end it."""
    args = ["--name", lab.name, "--seconds", str(seconds), "--writers", str(count), "--seed", str(seed)]
    args += ["--patience", str(patience)]
    return subprocess.Popen(
        _command(lab, "load", *args, "--out", str(operations_file)), cwd=ROOT, stdin=subprocess.DEVNULL
    )


def wait_for(operations_file: Path, acknowledged: int, seconds: float) -> None:
    """Wait until at least ``acknowledged`` writes have been acknowledged. Raises LabError on timeout."""
    for _ in attempts(seconds, TICK_SECONDS):
        count = sum(operation.acknowledged for operation in _read_complete_lines(operations_file))
        if count >= acknowledged:
            return
    raise LabError(f"only {count} of {acknowledged} writes were acknowledged in {seconds:.0f} s")


def stop(child: "subprocess.Popen[bytes]") -> None:
    """Stop the writers and wait for them to record their last operations. Raises LabError if they failed."""
    child.terminate()
    try:
        code = child.wait(60)
    except subprocess.TimeoutExpired:
        child.kill()
        child.wait(10)
        raise LabError("the writers did not stop in time") from None
    if code != 0:
        raise LabError(f"the writers exited with code {code}")


def run_audit(lab: Lab, *files: Path, hosts: Iterable[str] = ()) -> dict[str, Any]:
    """Audit the operations in ``files`` from a child process in the lab's network namespace, and return the report.

    Raises LabError if the audit produces no report.
    """
    args = [word for path in files for word in ("--operations", str(path))]
    args += [word for host in hosts for word in ("--host", host)]
    result = subprocess.run(
        _command(lab, "audit", "--name", lab.name, *args, "-o", "json"),
        cwd=ROOT,
        check=False,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=AUDIT_SECONDS,
    )
    if not result.stdout.strip():
        raise LabError(f"the audit failed: {result.stderr.strip()}")
    report: dict[str, Any] = json.loads(result.stdout)
    return report


def _command(lab: Lab, *args: str) -> list[str]:
    return network.enter(lab.name, [sys.executable, "-m", "lab", *args])


def _read_complete_lines(operations_file: Path) -> list[Operation]:
    text = operations_file.read_text() if operations_file.exists() else ""
    return [Operation(**json.loads(line)) for line in text[: text.rfind("\n") + 1].splitlines()]


def _append(file: TextIO, operations: list[Operation]) -> int:
    file.writelines(json.dumps(dataclasses.asdict(operation)) + "\n" for operation in operations)
    file.flush()
    return len(operations)


def _stop(stopping: threading.Event, _number: int, _frame: FrameType | None) -> None:
    stopping.set()


def _is_writing(load: Load) -> bool:
    return any(thread.is_alive() for thread in load._threads)
