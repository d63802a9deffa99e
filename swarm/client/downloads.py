"""Names for the files that a crawl downloads."""

from __future__ import annotations

import functools
import mimetypes
import re
from typing import Final
from urllib.parse import unquote

from swarm.content.manifest import MAX_FILE_NAME_CHARS
from swarm.model import Cid

DIRECTORY: Final = "files"
_MAX_STEM_CHARS: Final = 80
_CID_CHARS: Final = 12
_EXTENSION: Final = re.compile(r"(?:\.tar)?\.[a-z0-9]{1,5}$", re.IGNORECASE | re.ASCII)
#: Extensions that name the server's script instead of the file's type.
_SCRIPTS: Final = frozenset({".ashx", ".asp", ".aspx", ".cfm", ".cgi", ".do", ".jsp", ".php"})
#: Common files that the table of some Python versions lacks.
_OTHER_TYPES: Final = dict.fromkeys(
    (".7z", ".docx", ".epub", ".gz", ".odp", ".ods", ".odt", ".pptx", ".rar", ".webp", ".xlsx"),
    "application/octet-stream",
)


def choose_file_name(url: str, final_url: str, given_name: str | None, content_type: str) -> str | None:
    """Return the name that a response gives to its file, or None if the link's own name is as good.

    Args:
        url: The link.
        final_url: The URL after redirects.
        given_name: The name in the ``Content-Disposition`` header.
        content_type: The ``Content-Type`` header.
    """
    given_name = re.split(r"[/\\]", given_name or "")[-1]
    if _split_name(given_name)[1]:
        return given_name[-MAX_FILE_NAME_CHARS:]
    if not guess_media_type(url) and guess_media_type(final_url) and "html" not in content_type:
        return _last_segment(final_url)[-MAX_FILE_NAME_CHARS:]
    return None


def guess_media_type(url: str) -> str | None:
    """Return the media type that a URL's extension promises, if any."""
    suffix = "".join(_split_name(_last_segment(url))[1].rpartition(".")[1:])
    return _media_types().types_map[True].get(suffix) or _OTHER_TYPES.get(suffix)


def name_file(url: str, content_type: str, cid: Cid, name: str | None = None) -> str:
    """Return a relative path such as ``files/tea-q5xkz2faw3hm.jpg``.

    It is based on ``name``, or else on the URL, and is valid on every platform. The end of the CID makes it unique.
    """
    stem, suffix = _split_name(name or _last_segment(url))
    if not suffix:
        suffix = _media_types().guess_extension(content_type.partition(";")[0].strip().lower()) or ""
    slug = re.sub(r"[^\w-]+", "_", stem, flags=re.ASCII).strip("_-")[:_MAX_STEM_CHARS] or "file"
    tag = re.sub(r"\W", "", cid, flags=re.ASCII)[-_CID_CHARS:]
    return f"{DIRECTORY}/{slug}-{tag}{suffix}"


def _last_segment(url: str) -> str:
    return unquote(url.partition("?")[0].rpartition("/")[2])


def _split_name(name: str) -> tuple[str, str]:
    """Return a name's stem, and its extension if that tells the file's type."""
    suffix = match[0].lower() if (match := _EXTENSION.search(name)) else ""
    return name[: len(name) - len(suffix)], "" if suffix in _SCRIPTS else suffix


@functools.cache
def _media_types() -> mimetypes.MimeTypes:
    """Return Python's own table. The system's differs between machines."""
    return mimetypes.MimeTypes()
