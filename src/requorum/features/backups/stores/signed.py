"""A store that signs the records and shipments that it is given, and returns only those that a signer has signed.

A backup's other files need no signature, because its manifest has their digests.

Invariants:
- No byte of such an object is returned before the whole object has matched a valid signature.
- A signature is written before its object, so a reader never finds a genuine object without one.
"""

import contextlib
import functools
import hashlib
import posixpath
import re
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import IO

from requorum.base.errors import UsageError
from requorum.features.backups.stores import signatures
from requorum.features.backups.stores.base import CHUNK_BYTES, Altered, Store, StoredObject, StoreError, put_retrying
from requorum.features.backups.stores.signatures import SigningKey
from requorum.inventory.backups import Signing
from requorum.inventory.signers import KEY_VARIABLE

_NEEDS_SIGNATURE = re.compile(
    r"[^/]+/(?:[^/]+/(?:manifest|verified-[^/]+)\.json|timelines/[^/]+\.json|wal/[^/]+/[^/]+\.wal)"
)
_MAX_BYTES = 1 << 30
"""No merged object of the archive is larger. A replaced object must not fill this machine's disk."""
_MEMORY_BYTES = 6 << 20
_KEY_HINT = (
    f"name the private key of a signer in `backups.signing_key` or {KEY_VARIABLE}; to make one, run "
    "`ssh-keygen -t ed25519 -N '' -f FILE`, and add its public key to `backups.signers`"
)


class CannotSign(StoreError):
    """This machine has no private key of a signer."""


def load_key(signing: Signing) -> SigningKey:
    """Read the signing key. Raises UsageError unless its signatures would be trusted."""
    if not signing.key:
        raise UsageError("signers are configured, but no signing key is", hint=_KEY_HINT)
    try:
        key = SigningKey(Path(signing.key))
    except UsageError as err:
        raise UsageError(f"cannot use the signing key: {err.message}", hint=_KEY_HINT) from err
    if key.public not in signing.signers:
        raise UsageError(
            f"the signing key {signing.key} is not that of a signer", hint=f'add "{key.public}" to `backups.signers`'
        )
    return key


def require_keys(stores: Sequence[Store]) -> None:
    """Raise UsageError if one of the stores needs signatures, and this machine cannot make them."""
    for signing in {store.signing for store in stores if isinstance(store, SignedStore)}:
        load_key(signing)


def can_sign(store: Store) -> bool:
    """Return whether what is written to a store gets a signature."""
    with contextlib.suppress(UsageError):
        return isinstance(store, SignedStore) and bool(load_key(store.signing))
    return False


def unchecked(store: Store) -> Store:
    """Return a store that neither checks nor makes signatures."""
    return store.inner if isinstance(store, SignedStore) else store


class SignedStore:
    """The store ``inner``, as far as the operator's signers vouch for it."""

    def __init__(self, inner: Store, signing: Signing) -> None:
        self.inner, self.signing = inner, signing
        self.url, self.server, self.on_cluster_host = inner.url, inner.server, inner.on_cluster_host
        self._signatures: dict[str, dict[str, list[str]]] = {}  # by directory, and then by object

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Write an object, after its signature if it needs one."""
        if not _NEEDS_SIGNATURE.fullmatch(key):
            self.inner.put(key, chunks)
            return
        with self._spooled(key, chunks) as (file, digest):
            self.sign(key, digest)
            put_retrying(self.inner, key, functools.partial(_chunks_of, file))

    def sign(self, key: str, digest: bytes) -> None:
        """Vouch for the content with the SHA-256 ``digest``. The key is read each time, because it may be replaced."""
        try:
            name, content = load_key(self.signing).sign(key, digest)
        except UsageError as err:
            raise CannotSign(f"{self.url}: {err.message}", hint=err.advice) from err
        put_retrying(self.inner, name, lambda: [content])
        self._signatures.setdefault(posixpath.dirname(key), {}).setdefault(key, []).append(name)

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object's content. Raises Altered if it needs a signature, and matches none that is valid."""
        if not _NEEDS_SIGNATURE.fullmatch(key):
            yield from self.inner.get(key)
            return
        if not self.signed_digests(key):  # first, so that a deletion in between shows as a missing object
            self._list(posixpath.dirname(key))
        signed = self.signed_digests(key)
        with self._spooled(key, self.inner.get(key)) as (file, digest):
            if digest not in signed:  # another archiver may just have written the same name
                self._list(posixpath.dirname(key))
                signed |= self.signed_digests(key)
            if digest not in signed:
                problem = "was altered: it does not match its signature" if signed else "has no valid signature"
                raise Altered(f"{self.url}: {key} {problem}", hint="find out who else can write to the store")
            yield from _chunks_of(file)

    def objects(self, directory: str = "") -> list[StoredObject]:
        """List the objects, and mark those that need a valid signature and have none."""
        first = self._list(directory)
        unsigned = {stored.key for stored in first if stored.unsigned}
        if not unsigned:
            return first
        # A listing is not atomic, so it can have an object without the signature that came or went with it.
        return [stored for stored in self._list(directory) if not stored.unsigned or stored.key in unsigned]

    def signed_digests(self, key: str) -> set[bytes]:
        """Return the SHA-256 of each content that a signer has vouched for, as of the last listing."""
        return self._digests_in(self._signatures.get(posixpath.dirname(key), {}).get(key, ()))

    def delete(self, key: str) -> bool:
        """Delete an object. Its signatures are objects of their own."""
        return self.inner.delete(key)

    def directories(self) -> list[str]:
        """List the directories at the top."""
        return self.inner.directories()

    def relative(self, name: str) -> "SignedStore | None":
        """Return the store in a directory of this one, or above it."""
        inner = self.inner.relative(name)
        return SignedStore(inner, self.signing) if inner else None

    def _list(self, directory: str) -> list[StoredObject]:
        listed = self.inner.objects(directory)
        found = signatures.by_subject(listed)
        by_directory: dict[str, dict[str, list[str]]] = {}
        for key, names in found.items():
            by_directory.setdefault(posixpath.dirname(key), {})[key] = names
        self._signatures.update(by_directory)
        return [
            replace(stored, unsigned=True)
            if _NEEDS_SIGNATURE.fullmatch(stored.key) and not self._digests_in(found.get(stored.key, ()))
            else stored
            for stored in listed
        ]

    def _digests_in(self, names: Iterable[str]) -> set[bytes]:
        return {digest for name in names if (digest := signatures.signed_digest(name, self.signing.signers))}

    @contextlib.contextmanager
    def _spooled(self, key: str, chunks: Iterable[bytes]) -> Iterator[tuple[IO[bytes], bytes]]:
        """Yield a private copy of an object, and its SHA-256. No such object has a secret in plain text."""
        digest = hashlib.sha256()
        with tempfile.SpooledTemporaryFile(_MEMORY_BYTES) as file:
            for chunk in chunks:
                digest.update(chunk)
                try:
                    file.write(chunk)
                    file.flush()
                except OSError as err:
                    problem = f"{self.url}: cannot keep a temporary copy of {key}: {err.strerror}"
                    raise StoreError(problem, hint="set TMPDIR to a directory with free space") from err
                if file.tell() > _MAX_BYTES:
                    raise Altered(f"{self.url}: {key} was altered: it is too large")
            yield file, digest.digest()


def _chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    while chunk := file.read(CHUNK_BYTES):
        yield chunk
