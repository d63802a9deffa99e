"""The decision whether a file must stay on this machine."""

from __future__ import annotations

import codecs
import stat
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from swarm.apps.functions.privacy import names, search
from swarm.apps.functions.privacy.known import MAX_TEXT_BYTES, read_text
from swarm.system.platform.processes import read_start_time_ns
from swarm.system.text.counts import format_list
from swarm.system.text.paths import show_path
from swarm.system.text.secrets import has_private_key, is_credential_name, is_key_name

_READABLE_BY_OTHERS: Final = stat.S_IRGRP | stat.S_IROTH
_MAX_LISTED: Final = 50
_READ_BYTES: Final = 1024 * 1024
#: More than a key needs to be recognised.
_OVERLAP_BYTES: Final = 512
#: A longer line of a notebook is an image or another output.
_MAX_SOURCE_LINE_BYTES: Final = 1000


def check_file(path: Path, known: Mapping[bytes, str]) -> str | None:
    """Return why a regular file stays unless the user names it by itself, or None.

    Whoever lists a directory applies ``check_private`` first. ``known`` is the result of ``list_secrets``.

    Raises:
        OSError: The file cannot be read.
    """
    if is_key_name(path.name):
        return names.KEY
    text = read_text(path)
    for window in _read_windows(path) if text is None else [text]:
        if has_private_key(window):
            return names.KEY
        if search.OWN_KEY.search(window):
            return names.OWN_KEY
    if is_credential_name(path.name) or names.is_password_store(str(path)):
        return names.CREDENTIALS
    if finding := next(_search_file(path, text, known), None):
        return f"it has {finding}"
    return None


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
    yield from search.search_data(text or b"", known)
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


def describe_withheld(reasons: Mapping[Path, str], limit: int = _MAX_LISTED) -> Iterator[str]:
    """Yield a list of the files that stay here, if there are any."""
    if lines := [f"{show_path(path)}: {reason}" for path, reason in sorted(reasons.items())]:
        yield format_list("These files are not sent:", lines, limit)
