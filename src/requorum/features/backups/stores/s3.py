"""A store in an S3-compatible bucket."""

import contextlib
import copy
import functools
import itertools
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, TypeVar

from obstore.exceptions import BaseError
from obstore.store import S3Store as Client

from requorum.features.backups.stores import aws_config, aws_credentials, base, s3_errors
from requorum.features.backups.stores.aws_config import ConfigError
from requorum.features.backups.stores.base import CHUNK_BYTES, Missing, StoredObject, StoreError
from requorum.hosts.parallel import Task
from requorum.inventory.backups import StoreSettings

if TYPE_CHECKING:
    from obstore import GetOptions
    from obstore.store import ClientConfig, RetryConfig, S3Config

T = TypeVar("T")

PART_BYTES = 5 << 20
"""The smallest part that S3 allows. With at most 10,000 parts, an object can have 52 GB."""
_PARALLEL_PARTS = 2
_PART_PATIENCE = 4
"""The factor by which a part may exceed the stall timeout, because obstore does not count sent bytes as progress."""
_SMALL_BYTES = 1 << 18
_RESUMES = 5
_FAILURES = (BaseError, OSError, ValueError)


class S3Store:
    """A prefix in a bucket. ``seconds`` is how long the server may make no progress, and also bounds the retries."""

    on_cluster_host = False

    def __init__(self, settings: StoreSettings, seconds: float) -> None:
        self.url, self.server = settings.url, settings.endpoint
        self._settings = settings
        self._seconds = seconds
        self._bucket, _, prefix = settings.url.removeprefix("s3://").rstrip("/").partition("/")
        self._prefix = prefix and f"{prefix}/"
        self._lock = threading.Lock()
        self._clients: dict[float, Client] = {}
        self._credentials: aws_credentials.Provider | None = None

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Upload an object, in parts if it is large."""
        path, rest = self._path(key), iter(chunks)
        head = base.take(rest, _SMALL_BYTES)
        if len(head) <= _SMALL_BYTES:
            self._call("write", key, lambda client: client.put(path, head, use_multipart=False))
            return
        source_errors: list[BaseException] = []
        abandoned = threading.Event()

        def source() -> Iterator[bytes]:
            try:
                for chunk in itertools.chain([head], rest):
                    for start in range(0, len(chunk), CHUNK_BYTES):
                        yield bytes(chunk[start : start + CHUNK_BYTES])
                        if abandoned.is_set():
                            raise InterruptedError
            except GeneratorExit:
                raise
            except BaseException as err:
                source_errors.append(err)
                raise InterruptedError from None  # obstore then aborts the upload

        def upload(client: Client) -> None:
            client.put(path, source(), use_multipart=True, chunk_size=PART_BYTES, max_concurrency=_PARALLEL_PARTS)

        try:
            self._wait("write", key, lambda: upload(self._client(self._seconds * _PART_PATIENCE)))
        except StoreError:
            if not source_errors:
                raise
        finally:
            abandoned.set()
        if source_errors:
            raise source_errors[0]

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object's content. obstore resumes a broken download only early on, so this resumes later ones."""
        path, offset = self._path(key), 0
        options: GetOptions = {}
        for resumes_left in range(_RESUMES, -1, -1):
            response = self._call("read", key, lambda client: client.get(path, options=options))
            start, tag = offset, response.meta["e_tag"]
            read = functools.partial(next, iter(response.stream(CHUNK_BYTES)), b"")
            try:
                while chunk := bytes(self._wait("read", key, read)):
                    offset += len(chunk)
                    yield chunk
                return
            except StoreError:
                if not (resumes_left and tag and offset > start):
                    raise
                options.update({"range": {"offset": offset}, "if_match": tag})

    def objects(self, directory: str = "") -> list[StoredObject]:
        """List the objects. Unfinished uploads and hidden versions are not included."""
        prefix = f"{self._path(directory)}/" if directory else self._prefix

        def listing(client: Client) -> list[StoredObject]:
            return [
                StoredObject(key=key, size=meta["size"], modified=meta["last_modified"].timestamp())
                for page in client.list(prefix or None, chunk_size=1000)
                for meta in page
                if meta["path"].startswith(prefix) and base.is_key(key := meta["path"].removeprefix(self._prefix))
            ]

        found = self._call("list", directory, listing)
        if not found and self._call("list", directory, self._serves_any_path):
            raise StoreError(
                f"{self.url}: the server is not an S3 API", hint="check the store's `endpoint` and its port"
            )
        return sorted(found, key=lambda stored: stored.key)

    def delete(self, key: str) -> bool:
        """Delete an object, and return whether the bucket is known to keep it as a hidden version."""
        path = self._path(key)

        def remove(client: Client) -> bool:
            version = None
            with contextlib.suppress(*_FAILURES):
                version = client.head(path)["version"] or "null"
            client.delete(path)
            if version != "null":
                return version is not None
            with contextlib.suppress(*_FAILURES):  # versioning may have been turned on after the object was written
                client.get(path, options={"version": version, "head": True})
                return True
            return False

        try:
            return self._call("delete", key, remove)
        except Missing:
            return False

    def directories(self) -> list[str]:
        """List the prefixes at the top."""
        listing = self._call("list", "", lambda client: client.list_with_delimiter(self._prefix or None))
        return sorted(prefix.rstrip("/").rpartition("/")[2] for prefix in listing["common_prefixes"])

    def relative(self, name: str) -> "S3Store | None":
        """Return the store under a longer or shorter prefix in the same bucket."""
        if (path := base.relative_path(f"/{self._prefix}", name)) is None:
            return None
        other = copy.copy(self)
        other._clients = dict(self._clients)  # each goes with the credentials that it was made with
        other.url, other._prefix = f"s3://{self._bucket}{path}", path and f"{path[1:]}/"
        return other

    def _serves_any_path(self, client: Client) -> bool:
        """Detect a console or sign-in page, which obstore parses as an empty listing."""
        with contextlib.suppress(*_FAILURES):
            client.head(self._path(base.partial_key("absent")))
            return True
        return False

    def _path(self, key: str) -> str:
        return self._prefix + base.checked_key(self.url, key)

    def _call(self, verb: str, key: str, request: Callable[[Client], T]) -> T:
        """Run a request that can safely be repeated."""
        return base.retrying(lambda: self._wait(verb, key, lambda: request(self._client(self._seconds))))

    def _wait(self, verb: str, key: str, request: Callable[[], T]) -> T:
        """Run a request in a thread, because Ctrl-C cannot interrupt obstore."""
        try:
            return Task(request, daemon=True).result()
        except ConfigError as err:
            raise StoreError(f"{self.url}: {err.message}", hint=err.advice) from None
        except BaseException as err:
            if not isinstance(err, _FAILURES) and type(err).__name__ != "PanicException":  # it cannot be imported
                raise
            raise s3_errors.translate(self.url, verb, key, str(err)) from None

    def _client(self, read_seconds: float) -> Client:
        with self._lock:
            if read_seconds not in self._clients:
                self._clients[read_seconds] = self._new_client(read_seconds)
        assert self._credentials is not None
        self._credentials()  # inside obstore, a failure would lose its type and hint
        return self._clients[read_seconds]

    def _new_client(self, read_seconds: float) -> Client:
        settings = self._settings
        if not re.fullmatch(r"\w[\w.-]*", self._bucket, re.ASCII) or not base.is_key(f"{self._prefix}x"):
            raise ConfigError("the bucket name or prefix is invalid", hint="use s3://BUCKET/PREFIX")
        aws = aws_config.load(settings)
        endpoint, virtual = aws_config.bucket_endpoint(settings, aws, self._bucket)
        config: S3Config = {
            "region": aws.region,
            "endpoint": endpoint,
            "aws_endpoint_url_s3": endpoint,  # or else the environment variable would take precedence
            "virtual_hosted_style_request": virtual,
            "disable_bulk_delete": True,  # some providers lack it
        }
        if ".amazonaws." in endpoint:  # object lock requires a checksum there, but some providers reject one
            config["checksum_algorithm"] = "SHA256"
        if settings.sse or settings.sse_kms_key_id:
            config["server_side_encryption"] = settings.sse or "aws:kms"
        if settings.sse_kms_key_id:
            config["sse_kms_key_id"] = settings.sse_kms_key_id
        options: ClientConfig = {
            "allow_http": endpoint.startswith("http://"),
            "timeout": timedelta(days=7),
            "connect_timeout": timedelta(seconds=min(self._seconds, 10)),
            "read_timeout": timedelta(seconds=read_seconds),
        }
        if aws.ca_file:
            options["root_certificate"] = aws_config.read_certificates(aws.ca_file)
        pause = timedelta(seconds=self._seconds / 100)
        retries: RetryConfig = {
            "max_retries": 10,
            "retry_timeout": timedelta(seconds=read_seconds * 0.9),  # so that a stalled request is not repeated
            "backoff": {"init_backoff": pause, "max_backoff": 10 * pause, "base": 3},
        }
        self._credentials = self._credentials or aws_credentials.Provider(aws, self._seconds)
        return Client(
            self._bucket,
            config=config,
            client_options=options,
            retry_config=retries,
            credential_provider=self._credentials,
        )
