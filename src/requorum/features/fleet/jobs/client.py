"""Send requests to the management cluster's API server. Objects are plain dicts.

lightkube supplies the connection. Its typed client is not used, because its watches cannot time out.
"""

import itertools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, TypeVar

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.serialization import decoding
from requorum.base.shell import shellwords
from requorum.hosts.parallel import parallel_map

Object = dict[str, Any]
T = TypeVar("T")
R = TypeVar("R")
if TYPE_CHECKING:
    import httpx2

CONCURRENT_REQUESTS = 16
PAGE_SIZE = 500
_MAX_BUSY_SECONDS = 120
_STARTUP_SECONDS = 30
"""How long after an outage a forbidden request is repeated. A restarted API server forbids requests until it has loaded
the RBAC rules, and its answer is the same as for a missing permission."""
_UNSETTLED_QUOTA = re.compile("status unknown for quota|cannot be fulfilled on resourcequotas")
"""The answers, with 403 and 409, of a quota that is new or that concurrent requests are updating."""
_RBAC = "apis/rbac.authorization.k8s.io/v1"
_GROUPS = {
    "Job": "apis/batch/v1",
    "CronJob": "apis/batch/v1",
    "Deployment": "apis/apps/v1",
    "Role": _RBAC,
    "RoleBinding": _RBAC,
    "SelfSubjectReview": "apis/authentication.k8s.io/v1",
}
_CLUSTER_SCOPED = ("Namespace", "Node", "SelfSubjectReview")
_METADATA_ONLY = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
_HINTS: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: "log in to the management cluster again, or use `--engine local`",
    HTTPStatus.FORBIDDEN: "ask the management cluster's administrator to allow this, or use `--engine local`",
}


@dataclass(frozen=True, slots=True)
class Target:
    """The management cluster. Empty values select kubectl's defaults."""

    kubeconfig: Path | None = None
    context: str = ""


class Rejected(RequorumError):
    """The API server rejected a request with the HTTP code ``status``."""

    def __init__(self, status: int, reason: str) -> None:
        # The API server tells an exceeded quota from a missing permission only by its message.
        self.status, self.is_quota_unsettled = status, bool(_UNSETTLED_QUOTA.search(reason))
        self.over_quota = self.is_quota_unsettled or (status == HTTPStatus.FORBIDDEN and "exceeded quota" in reason)
        hint = "raise the namespace's quota, or lower `--parallel`" if self.over_quota else _HINTS.get(status, "")
        super().__init__(f"the management cluster rejected a request: {reason}", hint=hint)


class Api:
    """A thread-safe client for one namespace. An outage that lasts over ``patience`` seconds raises Unreachable.

    ``on_outage`` is called before each repetition of a request.
    """

    def __init__(self, target: Target, namespace: str, *, patience: float = 3.0) -> None:
        from requorum.features.fleet.jobs import kubeconfig

        self.namespace = namespace
        self.patience = patience
        self.on_outage: Callable[[], None] = lambda: None
        self._target = target
        self._starting_until = 0.0
        self._http = kubeconfig.connect(target.kubeconfig, target.context)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections."""
        self._http.close()

    def kubectl(self, *words: str) -> str:
        """Return a kubectl command for this cluster and namespace, to use in a hint."""
        options = {"--kubeconfig": self._target.kubeconfig, "--context": self._target.context, "-n": self.namespace}
        given = [str(word) for flag, value in options.items() if value for word in (flag, value)]
        return shellwords.join(["kubectl", *given, *words])

    def get(self, kind: str, name: str) -> Object | None:
        """Return an object, or None if it does not exist."""
        with Ignoring(HTTPStatus.NOT_FOUND):
            return self._send("GET", kind, name)[0]
        return None

    def lacks(self, kind: str, name: str) -> bool:
        """Return whether an object is known to be missing. Its content is not fetched, as it may be a Secret."""
        with Ignoring(HTTPStatus.FORBIDDEN):
            with Ignoring(HTTPStatus.NOT_FOUND):
                return not self._send("GET", kind, name, headers={"Accept": _METADATA_ONLY})
            return True
        return False

    def create(self, body: Object) -> Object | None:
        """Create an object and return it, or return None if its name is taken."""
        with Ignoring(HTTPStatus.CONFLICT):
            return self._send("POST", body["kind"], json=body)[0]
        return None

    def replace(self, body: Object) -> None:
        """Create an object, or overwrite all of it."""
        while True:
            with Ignoring(HTTPStatus.NOT_FOUND):
                self._send("PUT", body["kind"], body["metadata"]["name"], json=body)
                return
            if self.create(body):
                return

    def apply(self, body: Object) -> Object:
        """Create or update an object with a server-side apply."""
        params = {"fieldManager": "requorum", "force": "true"}
        headers = {"Content-Type": "application/apply-patch+yaml"}
        return self._send("PATCH", body["kind"], body["metadata"]["name"], json=body, params=params, headers=headers)[0]

    def delete(self, kind: str, name: str, uid: str = "") -> None:
        """Delete an object and its dependents. Do nothing if it is gone, or no longer has the given ``uid``."""
        options = {"propagationPolicy": "Background", "preconditions": {"uid": uid or None}}
        with Ignoring(HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            self._send("DELETE", kind, name, json=options)

    def pages(self, kind: str, labels: str = "", fields: str = "") -> Iterator[Object]:
        """Yield the pages of a consistent list. ``labels`` and ``fields`` are selectors."""
        params = {"labelSelector": labels, "fieldSelector": fields, "limit": PAGE_SIZE}
        while True:
            page = self._send("GET", kind, params=params)[0]
            yield page
            params["continue"] = page["metadata"].get("continue")
            if not params["continue"]:
                return

    def list(self, kind: str, labels: str = "", fields: str = "") -> Iterator[Object]:
        """Yield the objects that match the selectors."""
        return (item for page in self.pages(kind, labels, fields) for item in page["items"])

    def watch(self, kind: str, labels: str, version: str) -> tuple[Object, ...] | None:
        """Watch for one second, and return the events after ``version``, or None if they are no longer available."""
        params = {"watch": True, "timeoutSeconds": 1, "labelSelector": labels, "resourceVersion": version}
        with Ignoring(HTTPStatus.GONE):
            events = self._send("GET", kind, params=params, stream=True)
            return None if any(event["type"] == "ERROR" for event in events) else events
        return None

    def _send(self, method: str, kind: str, name: str = "", stream: bool = False, **options: Any) -> tuple[Object, ...]:
        """Send a request that is safe to repeat. Return its response, or each object in it if it is a ``stream``."""
        import httpx2

        from requorum.features.fleet.jobs import kubeconfig

        scope = "" if kind in _CLUSTER_SCOPED else f"namespaces/{self.namespace}"
        path = "/".join(filter(None, (_GROUPS.get(kind, "api/v1"), scope, f"{kind.lower()}s", name)))
        began = time.monotonic()
        give_up, rejection = began + self.patience, None
        for repeated in itertools.count():
            if repeated:
                if time.monotonic() >= give_up:
                    break
                time.sleep(min(1.0, max(give_up - time.monotonic(), 0)))
                self.on_outage()
            give_up, rejection = began + self.patience, None
            try:
                response = self._request(method, path, options)
            except httpx2.LocalProtocolError:  # its message would quote the token
                message = "the credentials for the management cluster contain a line break or another invalid character"
                raise RequorumError(message, hint=_HINTS[HTTPStatus.UNAUTHORIZED]) from None
            except httpx2.HTTPError as err:
                reason = str(err) or "timed out"
                self._starting_until = time.monotonic() + _STARTUP_SECONDS
                continue
            except kubeconfig.CREDENTIAL_ERRORS as err:
                message = f"cannot get credentials for the management cluster: {err}"
                raise RequorumError(message, hint=_HINTS[HTTPStatus.UNAUTHORIZED]) from err
            objects = _parse(response.content.splitlines() if stream else [response.content])
            if response.is_success and objects is not None:
                return objects
            reason = (objects and objects[0].get("message")) or f"unexpected response (HTTP {response.status_code})"
            if response.is_server_error:  # a load balancer reports an outage this way
                self._starting_until = time.monotonic() + _STARTUP_SECONDS
            if response.is_client_error and response.status_code != HTTPStatus.TOO_MANY_REQUESTS:
                rejection = Rejected(response.status_code, reason)
                lacks_permission = rejection.status == HTTPStatus.FORBIDDEN and not rejection.over_quota
                # The server answers, so these waits do not count as an outage.
                if rejection.is_quota_unsettled:
                    give_up = began + _STARTUP_SECONDS
                else:
                    give_up = self._starting_until if lacks_permission else began
        raise rejection or Unreachable(
            f"cannot reach the management cluster at {self._http.base_url.netloc.decode()}: {reason}",
            hint="run the command again when it is back, or use `--engine local` to work from this machine",
        )

    def _request(self, method: str, path: str, options: Mapping[str, Any]) -> "httpx2.Response":
        """Send a request, and again after each pause that a busy server asks for. Such a server is not out of reach."""
        waited = 0
        while True:
            response = self._http.request(method, path, **options)
            asked = response.headers.get("Retry-After", "")
            pause = max(int(asked), 1) if asked.isdecimal() and len(asked) < 9 else _MAX_BUSY_SECONDS + 1
            if response.status_code != HTTPStatus.TOO_MANY_REQUESTS or (waited := waited + pause) > _MAX_BUSY_SECONDS:
                return response
            time.sleep(pause)


def _parse(documents: Iterable[bytes]) -> tuple[Object, ...] | None:
    """Parse JSON objects. Return None for anything else, such as a proxy's login page."""
    try:
        return tuple(decoding.from_json(document, Object) for document in documents)
    except decoding.ERRORS:
        return None


class Ignoring:
    """A block that ends without an error if a request is rejected with one of the given codes, except by a quota."""

    def __init__(self, *statuses: HTTPStatus) -> None:
        self._statuses = statuses

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, err: object, _traceback: object) -> bool:
        return isinstance(err, Rejected) and err.status in self._statuses and not err.over_quota


def selector(labels: Mapping[str, str]) -> str:
    """Return the selector that matches all of ``labels``."""
    return ",".join(f"{name}={value}" for name, value in labels.items())


def in_parallel(request: Callable[[T], R], items: Sequence[T]) -> Iterator[R]:
    """Yield the result of ``request`` for each item, in order. An error stops the requests that have not started."""
    for start in range(0, len(items), CONCURRENT_REQUESTS):
        yield from parallel_map(request, items[start : start + CONCURRENT_REQUESTS])
