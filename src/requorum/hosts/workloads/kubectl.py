"""Run the operator's kubectl in one namespace. Objects go through standard input, so no argument has their content."""

import contextlib
import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.shell import shellwords
from requorum.hosts import trace

Object = dict[str, Any]
SECONDS = 60.0
MANAGER = "requorum"
_ATTEMPTS = 5
_FAST_START = {"GOGC": "800"}
"""kubectl spends a third of a short call on collecting garbage, and a run makes hundreds of calls."""


class KubectlFailed(Unreachable):
    """kubectl could not reach the API server, or the server refused a request."""


@dataclass(frozen=True, slots=True)
class Kubectl:
    """kubectl's options. An empty one has kubectl's default."""

    namespace: str = ""
    context: str = ""
    kubeconfig: str = ""

    @property
    def argv(self) -> list[str]:
        """The start of every command line."""
        options = (("--kubeconfig", self.kubeconfig), ("--context", self.context), ("-n", self.namespace))
        return ["kubectl", *(word for pair in options if pair[1] for word in pair)]

    def command(self, *args: str) -> str:
        """Return a command line for the operator to run."""
        return shellwords.join([*self.argv, *args])

    def run(self, *args: str, data: object = None) -> str:
        """Run kubectl with ``data`` as JSON on its input, and return its output. Raises KubectlFailed."""
        argv = [*self.argv, *args]
        trace.log_command("this machine", argv)
        text = "" if data is None else json.dumps(data)
        try:
            # In a session of its own, Ctrl-C does not end it in the middle of a change.
            done = subprocess.run(
                argv,
                input=text,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=SECONDS,
                check=False,
                start_new_session=True,
                env=_FAST_START | os.environ,
            )
        except OSError as err:
            raise KubectlFailed(f"cannot run kubectl: {os.strerror(err.errno or 0)}", hint="install kubectl") from err
        except subprocess.TimeoutExpired as err:
            raise self._failure(f"no response within {SECONDS:.0f} s") from err
        if done.returncode:
            lines = [line for line in done.stderr.splitlines() if line.strip() and not line.startswith("Warning:")]
            raise self._failure(lines[-1][:600] if lines else f"exit status {done.returncode}")
        return done.stdout

    def _failure(self, reason: str) -> KubectlFailed:
        hint = f"check the context and your access with `{self.command('get', 'statefulsets,pods')}`"
        return KubectlFailed(f"kubectl: {reason.removeprefix('error: ')}", hint=hint)

    def get(self, *args: str) -> list[Object]:
        """Return the objects that exist among those that ``args`` name or select."""
        return _objects(self.run("get", *args, "--ignore-not-found", "-o=json"))

    def wait(self, name: str, condition: str) -> None:
        """Wait a few seconds at most for ``kubectl wait``'s condition. This is far cheaper than polling."""
        with contextlib.suppress(KubectlFailed):
            self.run("wait", name, f"--for={condition}", "--timeout=3s")

    def get_if_allowed(self, *args: str) -> list[Object] | None:
        """Like :meth:`get`, but return None if the request fails. This is for optional permissions."""
        try:
            return self.get(*args)
        except KubectlFailed:
            return None

    def create(self, *objects: Object, dry_run: bool = False) -> list[Object]:
        """Create objects, and return them as they were admitted."""
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        flags = ("--validate=false", f"--field-manager={MANAGER}", "-o=json", *(["--dry-run=server"] * dry_run))
        return _objects(self.run("create", "-f", "-", *flags, data=items))

    def patch(self, name: str, changes: Mapping[str, object]) -> None:
        """Apply a merge patch to the object ``KIND/NAME``."""
        self.run("patch", name, "--type=merge", f"--field-manager={MANAGER}", f"--patch={json.dumps(changes)}")

    def patch_unowned(self, name: str, changes: Mapping[str, object]) -> None:
        """Apply a merge patch, and give up the ownership of its fields. A server-side apply would conflict with it."""
        shown = ("--show-managed-fields", "-o=json")
        flags = ("--type=merge", f"--field-manager={MANAGER}", f"--patch={json.dumps(changes)}")
        found = _objects(self.run("patch", name, *flags, *shown))
        for remaining in reversed(range(_ATTEMPTS)):
            managers = [entry["manager"] for entry in found[0]["metadata"].get("managedFields", ())]
            if MANAGER not in managers:
                return
            path = f"/metadata/managedFields/{managers.index(MANAGER)}"
            steps = [{"op": "test", "path": f"{path}/manager", "value": MANAGER}, {"op": "remove", "path": path}]
            try:
                found = _objects(self.run("patch", name, "--type=json", f"--patch={json.dumps(steps)}", *shown))
            except KubectlFailed:  # a controller's update reorders the entries
                if not remaining:
                    raise
                found = self.get(name, "--show-managed-fields")

    def denied(self, requests: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
        """Return the (verb, ``RESOURCE[.GROUP][/SUBRESOURCE]``) pairs that the operator may not use."""
        reviews = []
        for verb, name in requests:
            kind, _, subresource = name.partition("/")
            resource, _, group = kind.partition(".")
            request = {"namespace": self.namespace, "verb": verb, "group": group}
            spec = {"resourceAttributes": request | {"resource": resource, "subresource": subresource}}
            reviews.append({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec})
        answers = self.create(*reviews)
        return [pair for pair, answer in zip(requests, answers, strict=True) if not answer["status"].get("allowed")]


def _objects(text: str) -> list[Object]:
    """Parse kubectl's output, which is any number of objects and lists."""
    objects: list[Object] = []
    while text := text.strip():
        try:
            item, end = json.JSONDecoder().raw_decode(text)
        except (ValueError, RecursionError) as err:
            raise RequorumError(f"kubectl printed invalid JSON: {text[:100]!r}") from err
        objects += item.get("items", [item])
        text = text[end:]
    return objects
