"""The rule for path arguments on a permanent swarm.

A function that was written for uploaded files reads any path that it gets. A path may therefore name something on the
worker's disk only if the caller could read that anyway, because it runs as the worker's user. It proves this by signing
the arguments with a key in that user's configuration directory.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import tempfile
from pathlib import Path, PurePath

from swarm.apps.functions.messages import Privacy
from swarm.errors import MalformedInput
from swarm.system.process.portable import sync_file
from swarm.system.process.xdg import get_xdg_home


def sign_arguments(function: str, arguments: bytes) -> str | None:
    """Return the signature of a call, or None if this user cannot have a key."""
    try:
        key_path = _get_key_path()
        if not key_path.exists():
            _create_key(key_path)
        return _compute_signature(key_path.read_bytes(), function, arguments)
    except (OSError, RuntimeError):  # the home directory is read-only or unknown
        return None


def is_signed(function: str, arguments: bytes, signature: str | None) -> bool:
    """Return whether a call was made by the user who runs this process."""
    if signature is None:
        return False
    try:
        key = _get_key_path().read_bytes()
    except (OSError, RuntimeError):
        return False
    return hmac.compare_digest(_compute_signature(key, function, arguments).encode(), signature.encode())


def check_path(path: PurePath, *, privacy: Privacy, is_same_user: bool) -> None:
    """Raise ``MalformedInput`` if a function must not get a path."""
    real = Path(os.path.realpath(path))
    exists = os.path.lexists(real)
    own_part = real.relative_to(os.path.commonpath([real, os.getcwd()]))
    is_hidden = exists and any(part.startswith(".") for part in own_part.parts)
    private = ("/proc", *(() if privacy.data_path is None else [os.fsdecode(privacy.data_path)]))
    if is_hidden or any(real.is_relative_to(directory) for directory in private):
        raise MalformedInput(f"the worker does not let a Path name its private files, such as {path.name!r}")
    if exists and not is_same_user:
        raise MalformedInput(
            f"the Path {str(path)!r:.200} names the worker's own file, which is only for callers with its home "
            "directory; to send your file, pass pool.put(path)"
        )


def _get_key_path() -> Path:
    return get_xdg_home("config").expanduser() / "swarm" / "path.key"  # without a home, this raises RuntimeError


def _create_key(path: Path) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent) as file:  # it has mode 0600
        file.write(os.urandom(32))
        file.flush()
        sync_file(file.fileno())
        with contextlib.suppress(FileExistsError):  # another process has just created it
            os.link(file.name, path)


def _compute_signature(key: bytes, function: str, arguments: bytes) -> str:
    signer = hmac.new(key, function.encode() + b"\0", "sha256")
    signer.update(arguments)
    return signer.hexdigest()
