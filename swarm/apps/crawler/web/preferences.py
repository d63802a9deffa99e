"""Sites' preferences on the use of their content: Content Signals, Content-Usage and TDM reservations. No I/O.

See https://contentsignals.org/ and https://w3c.github.io/tdm-reservation-protocol/spec/.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import unquote

import orjson

from swarm.errors import MalformedInput
from swarm.model import PURPOSES

TDM_FILE_PATH: Final = "/.well-known/tdmrep.json"
#: The purposes that count as text and data mining. The protocol's authors exclude indexing for search.
TDM_PURPOSES: Final = ("ai-input", "ai-train")

#: The failure reason of the pages of a site whose ``tdmrep.json`` may exist, but cannot be read.
TDM_UNREADABLE: Final = "tdm_unreadable"

#: The categories of ``Content-Usage`` (IETF draft-ietf-aipref-vocab) that correspond to a purpose.
_USAGE_PURPOSES: Final = {"train-ai": "ai-train", "search": "search"}
_USAGE: Final = re.compile(r"(?:^|[\s,])([a-z-]+)=([yn])(?=$|[\s,;])")
#: Any other value is a protocol error, and leaves the reservation unset.
_RESERVATIONS: Final = {"0": False, "1": True}
_RULES_START: Final = re.compile(r"\s*\[\s*\{")
_SIGNAL: Final = re.compile(r"([\w-]+) ?= ?(yes|no)\b")
#: Comments and scripts are matched so that tags inside them are skipped.
_META_TAG: Final = re.compile(rb"<!--.*?(?:-->|\Z)|<script\b.*?(?:</script|\Z)|(<meta\s[^<>]*)", re.DOTALL)
_META_NAME: Final = re.compile(rb"""\sname\s*=\s*["']?tdm[-:]reservation(?![\w-])""")
_META_CONTENT: Final = re.compile(rb"""\scontent\s*=\s*+["']?\s*([01])(?![\w.])""")
#: An XMP element or attribute in a PDF, or a property in an EPUB 3 package.
_XML_PROPERTY: Final = re.compile(rb"""tdm:reservation(?:["']?\s*>\s*|=["'])([01])(?![\w.])""")
_EPUB_SIGNATURE: Final = b"mimetypeapplication/epub+zip"
#: The limit for ``tdmrep.json`` and for an EPUB's package document.
_MAX_DOCUMENT_BYTES: Final = 1024 * 1024
_ESCAPED_DELIMITER: Final = re.compile("%(?=2F|3F)", re.IGNORECASE)


class PathRules:
    """Path patterns in the syntax of robots.txt, each with whether it opts out. The first match decides."""

    def __init__(self, rules: Iterable[tuple[str, bool]] = ()) -> None:
        self._rules = [(_split_pattern(pattern), opts_out) for pattern, opts_out in rules]

    def opts_out(self, url: str) -> bool:
        """Return whether a canonical URL opts out."""
        path = _decode("/" + url.split("/", 3)[3])
        return next((opts_out for parts, opts_out in self._rules if _matches(parts, path)), False)

    @property
    def covers_site(self) -> bool:
        """True if every URL opts out."""
        for parts, opts_out in self._rules:
            if not opts_out or ("".join(parts) in ("", "/") and not parts[-1]):
                return opts_out
        return False


def _split_pattern(pattern: str) -> list[str]:
    """Return the text between the wildcards of a pattern that matches a whole path."""
    return [_decode(part) for part in (pattern[:-1] if pattern.endswith("$") else f"{pattern}*").split("*")]


def _decode(text: str) -> str:
    return unquote(_ESCAPED_DELIMITER.sub("%25", text), errors="surrogateescape")


def _matches(parts: list[str], path: str) -> bool:
    if len(parts) == 1 or not path.startswith(parts[0]):
        return path == parts[0]
    position = len(parts[0])
    for part in parts[1:-1]:
        if (found := path.find(part, position)) < 0:
            return False
        position = found + len(part)
    return path.endswith(parts[-1], position)


def read_usage(preferences: str) -> dict[str, bool]:
    """Return whether a ``Content-Usage`` value opts out of each purpose that it mentions."""
    return {_USAGE_PURPOSES[key]: value == "n" for key, value in _USAGE.findall(preferences) if key in _USAGE_PURPOSES}


def convert_usage_rule(rule: str) -> str:
    """Return the ``Content-Signal`` value that is equivalent to a ``Content-Usage`` rule of robots.txt."""
    path = rule.split(maxsplit=1)[0] if rule.startswith(("/", "*")) else "/"
    signals = (f"{purpose}={'no' if opts_out else 'yes'}" for purpose, opts_out in read_usage(rule).items())
    return f"{path} {', '.join(signals)}"


def parse_signals(lines: Iterable[str]) -> dict[str, PathRules]:
    """Return the rules for each purpose that some ``Content-Signal`` line refuses.

    The policy does not rank conflicting lines. The longest path wins, as in robots.txt, and then a refusal.
    """
    rules: dict[str, list[tuple[str, bool]]] = {purpose: [] for purpose in PURPOSES}
    for line in lines:
        path, _, signals = line.partition(" ") if line.startswith(("/", "*")) else ("/", "", line)
        for purpose, answer in _SIGNAL.findall(signals.lower()):
            if purpose in rules:
                rules[purpose].append((path, answer == "no"))
    return {
        purpose: PathRules(sorted(found, key=lambda rule: (len(rule[0]), rule[1]), reverse=True))
        for purpose, found in rules.items()
        if any(opts_out for _, opts_out in found)
    }


def parse_tdm_file(body: bytes) -> PathRules:
    """Return the valid rules of a ``tdmrep.json``. Anything but an array of objects, such as an error page, has none.

    Raises:
        MalformedInput: The array is too large, or is not valid JSON.
    """
    text = body[: _MAX_DOCUMENT_BYTES + 1].decode("utf-8-sig", "replace")
    if not _RULES_START.match(text):
        return PathRules()
    if len(body) > _MAX_DOCUMENT_BYTES:
        raise MalformedInput(f"it exceeds {_MAX_DOCUMENT_BYTES // 1024**2} MiB")
    try:
        rules = orjson.loads(text)
    except orjson.JSONDecodeError as exc:
        raise MalformedInput("it is not valid JSON") from exc
    return PathRules(
        (rule["location"], _RESERVATIONS.get(str(rule["tdm-reservation"]), False))
        for rule in rules
        if isinstance(rule, dict) and isinstance(rule.get("location"), str) and "tdm-reservation" in rule
    )


def read_reservation(headers: Mapping[str, str], body: bytes) -> bool | None:
    """Return whether a response reserves TDM rights, or None if it does not say. Its metadata overrides its header."""
    if body.startswith(b"%PDF"):
        value = _find_property(body)
    elif body.startswith(_EPUB_SIGNATURE, 30):
        package = _read_package(body)
        value = _find_property(package) or _find_meta(package)
    else:
        value = _find_meta(body) if "html" in headers.get("content-type", "html").lower() else None
    return _RESERVATIONS.get(value or headers.get("tdm-reservation", "").partition(",")[0].strip())


def _find_property(document: bytes) -> str | None:
    values = _XML_PROPERTY.findall(document)
    return values[-1].decode() if values else None  # updates to a PDF are appended


def _find_meta(document: bytes) -> str | None:
    document = document.lower()
    for tag in _META_TAG.findall(document) if b"reservation" in document else ():
        if _META_NAME.search(tag) and (content := _META_CONTENT.search(tag)):
            return content[1].decode()
    return None


def _read_package(epub: bytes) -> bytes:
    """Return the start of an EPUB's package document, or nothing if it is unreadable."""
    import zipfile
    import zlib

    try:
        with zipfile.ZipFile(io.BytesIO(epub)) as archive:
            entry = next(entry for entry in archive.infolist() if entry.filename.endswith(".opf"))
            if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):  # others have no size limit
                return b""
            with archive.open(entry) as package:
                return package.read(_MAX_DOCUMENT_BYTES)
    except (zipfile.BadZipFile, zlib.error, StopIteration, EOFError, RuntimeError, ValueError):
        return b""
