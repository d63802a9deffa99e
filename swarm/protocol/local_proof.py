"""The proof that a worker runs as the root's user on the root's machine. It stands in for an invite.

A source address proves nothing, because a reverse proxy or tunnel makes every client look local. The worker therefore
shows that it can read a secret that only the root's user can read. The first worker that needs the secret creates it,
and all of the user's roots accept it. Its location depends only on the user ID, never on the environment or the root.

The proof is a MAC, so the secret is never sent. It covers the enrolment's digest, which names the swarm's key, the
challenge and the worker. It also covers the URL that the worker connects to. Otherwise, with ``SWARM_PLAIN_HTTP``,
a server on another port could relay the enrolment, and read the API key from the response.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import secrets
import stat
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from swarm.system.net.urls import canonical
from swarm.system.process.portable import sync_file

#: Marks a proof in the ``invite`` field of an enrolment. Invites never contain a dot.
PROOF_PREFIX: Final = "local."
SECRET_FILE: Final = "local.key"  # noqa: S105 -- a file name
_SECRET_BYTES: Final = 32
_CONTEXT: Final = b"task-swarm local proof\0"


def list_secret_directories() -> list[Path]:
    """Return this user's places for the secret. The last is for users without a writable home directory."""
    if sys.platform == "win32":  # no root runs there
        return []
    import pwd

    user = os.geteuid()
    fallback = Path(f"/tmp/task-swarm-{user}")  # noqa: S108 -- its owner and mode are checked
    try:
        home = Path(pwd.getpwuid(user).pw_dir)
    except KeyError:
        return [fallback]
    return [home / ".task-swarm", fallback] if home.is_absolute() else [fallback]


def create_proof(digest: bytes, url: str, directories: Sequence[Path]) -> str | None:
    """Return the proof for an enrolment at ``url``, or None if no directory can hold a secret safely."""
    for directory in directories:
        with contextlib.suppress(OSError):
            _create_secret(directory)
        if (secret := _read_secret(directory)) is not None:
            return _sign(secret, digest, url)
    return None


def is_valid_proof(proof: str, digest: bytes, urls: Iterable[str], directories: Sequence[Path]) -> bool:
    """Return whether a proof was made with this user's secret, for this enrolment and for one of the root's URLs."""
    known = [secret for secret in map(_read_secret, directories) if secret is not None]
    expected = (_sign(secret, digest, url) for url in urls for secret in known)
    return proof.isascii() and any(hmac.compare_digest(proof, candidate) for candidate in expected)


def _sign(secret: bytes, digest: bytes, url: str) -> str:
    return PROOF_PREFIX + hmac.digest(secret, _CONTEXT + digest + canonical(url.rstrip("/")).encode(), "sha256").hex()


def _create_secret(directory: Path) -> None:
    """Create the secret unless it exists. Linking a complete file lets several workers start at once."""
    directory.mkdir(mode=0o700, exist_ok=True)
    with _open_private(directory, os.O_DIRECTORY) as parent:
        if SECRET_FILE in os.listdir(parent):
            return
        temporary = f".{secrets.token_hex(8)}"
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
        try:
            os.write(descriptor, secrets.token_bytes(_SECRET_BYTES))
            sync_file(descriptor)
            os.link(temporary, SECRET_FILE, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            os.close(descriptor)
            os.unlink(temporary, dir_fd=parent)


def _read_secret(directory: Path) -> bytes | None:
    """Return the secret, or None if it is missing or damaged, or if another user could know it."""
    try:
        with _open_private(directory, os.O_DIRECTORY) as parent, _open_private(SECRET_FILE, parent=parent) as file:
            secret = os.read(file, _SECRET_BYTES + 1)
    except OSError:
        return None
    return secret if len(secret) == _SECRET_BYTES else None


@contextlib.contextmanager
def _open_private(path: Path | str, flags: int = 0, *, parent: int | None = None) -> Iterator[int]:
    """Open a path for reading. It must not be a symbolic link, and only this user may have access to it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | flags, dir_fd=parent)
    try:
        status = os.fstat(descriptor)
        if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
            raise PermissionError(f"{path} is not private to this user")
        yield descriptor
    finally:
        os.close(descriptor)
