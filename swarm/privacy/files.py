"""The decision whether a file is sent, and whether that needs a warning."""

from __future__ import annotations

import codecs
import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from swarm.formatting.counts import format_list
from swarm.formatting.paths import show_path
from swarm.formatting.secrets import has_private_key, is_credential_name, is_key_name
from swarm.privacy import names, search
from swarm.privacy.known import MAX_TEXT_BYTES, list_secrets, read_text
from swarm.process.platform import read_start_time_ns

#: Every ``CACHEDIR.TAG`` starts with this.
_CACHE_TAG: Final = b"Signature: 8a477f597d28d172789f06886806bc55"
_READABLE_BY_OTHERS: Final = stat.S_IRGRP | stat.S_IROTH
_MAX_LISTED: Final = 50
_READ_BYTES: Final = 1024 * 1024
#: More than a key needs to be recognised.
_OVERLAP_BYTES: Final = 512
#: A longer line of a notebook is an image or another output.
_MAX_SOURCE_LINE_BYTES: Final = 1000


class Decision(NamedTuple):
    """Whether a file is sent. One that is sent has a reason only if it needs a warning."""

    is_sent: bool
    reason: str | None = None


def decide_file(path: Path, known: Mapping[bytes, str], *, is_named: bool = False) -> Decision:
    """Decide on a regular file, or raise ``OSError``. Whoever lists a directory applies ``check_private`` first.

    Args:
        path: The file.
        known: The result of ``list_secrets``.
        is_named: The user has named this file by itself, so it is sent whatever it is.
    """
    if is_key_name(path.name):
        return Decision(is_named, names.KEY)
    if is_named and names.is_data_directory(str(path.parent)):
        return Decision(True, names.OWN_KEY)
    text = read_text(path)
    for window in _read_windows(path) if text is None else [text]:
        if has_private_key(window):
            return Decision(is_named, names.KEY)
        if search.OWN_KEY.search(window):
            return Decision(is_named, names.OWN_KEY)
    if is_credential_name(path.name) or names.is_password_store(str(path)):
        return Decision(is_named, names.CREDENTIALS)
    if finding := next(_search_file(path, text, known), None):
        return Decision(True, f"it has {finding}")
    return Decision(True, names.check_private(path.name) if is_named else None)


def check_mode(path: Path, own_paths: Iterable[str], umask: int) -> str | None:
    """Return a reason if someone has closed a text file in the home directory to other users, as is usual for a login.

    The mode says nothing if all new files get it. Nor does it among the program's files, which ``tempfile`` may create.
    """
    status = path.stat()
    if status.st_mode & _READABLE_BY_OTHERS or umask & _READABLE_BY_OTHERS == _READABLE_BY_OTHERS:
        return None
    home = Path.home().resolve()
    is_own = any(path.is_relative_to(own) and not home.is_relative_to(own) for own in own_paths)
    if is_own or not path.is_relative_to(home) or status.st_ctime_ns >= read_start_time_ns():
        return None
    return names.OWNER_ONLY if read_text(path) else None


def _search_file(path: Path, text: bytes | None, known: Mapping[bytes, str]) -> Iterator[str]:
    yield from search.search_data((text or b"").removeprefix(_CACHE_TAG), known)
    if path.suffix == ".ipynb":  # its images can push its code beyond the limits of the search
        with path.open("rb") as file:
            source = b"".join(line for line in file if len(line) <= _MAX_SOURCE_LINE_BYTES)
        yield from search.search_data(source[:MAX_TEXT_BYTES], known)


def is_cache_token(path: Path) -> bool:
    """Return whether a file is a login that a library keeps with its cache. Hugging Face's is beside ``hub``."""
    if path.name not in ("token", "stored_tokens"):
        return False
    return ".cache" in path.parts or path.parent.name == "huggingface" or path.with_name("hub").is_dir()


def _read_windows(path: Path) -> Iterator[bytes]:
    """Yield a whole file in overlapping pieces."""
    with path.open("rb") as file:
        is_utf16 = file.peek(2).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        window = b""
        while data := file.read(_READ_BYTES):
            window = window[-_OVERLAP_BYTES:] + (data.replace(b"\0", b"") if is_utf16 else data)
            yield window


def describe_decisions(decisions: Mapping[Path, Decision], limit: int = _MAX_LISTED) -> Iterator[str]:
    """Yield a list of the files that stay here, and one of those that are sent with a warning."""
    for is_sent, heading in (
        (False, "These files are not sent:"),
        (True, "These files are sent, and workers' owners can read them:"),
    ):
        lines = [
            f"{show_path(path)}: {decision.reason}"
            for path, decision in sorted(decisions.items())
            if decision.is_sent == is_sent and decision.reason is not None
        ]
        if lines:
            yield format_list(heading, lines, len(lines) if is_sent else limit)


def find_secret_files(top: Path) -> Iterator[tuple[Path, str]]:
    """Yield what deserves a warning when everything at or below a path is sent, with the reason. Links are followed."""
    known = list_secrets()
    visited = set()
    pending = [top]
    while pending:
        path = pending.pop()
        target = Path(os.path.realpath(path)) if path.is_symlink() else path
        if any(map(is_credential_name, (path.name, target.name, target.parent.name))):
            yield path, names.CREDENTIALS
        elif path.is_file():
            reasons = (decide_file(one, known).reason for one in {path, target})
            if reason := next(filter(None, reasons), None):
                yield path, reason
        if not path.is_dir() or path.name in (".git", "site-packages") or path.resolve() in visited:
            continue
        visited.add(path.resolve())
        if reason := names.check_directory(str(path)):  # an environment's packages have keys for their tests
            yield path, reason
        pending += sorted(path.iterdir(), reverse=True)
