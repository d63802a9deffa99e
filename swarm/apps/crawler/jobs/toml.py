"""Reading of a job file's TOML, within limits. ``tomllib`` has none, and needs gigabytes for one long dotted key."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import Any, Final

from swarm.errors import ConfigurationError
from swarm.system.text.decoding import decode_text

MAX_BYTES: Final = 16_000_000
#: Keys and list entries are counted by their punctuation. Each part of a dotted key is a key.
MAX_KEYS: Final = 20_000
MAX_ENTRIES: Final = 200_000
MAX_KEY_CHARS: Final = 1_000
#: Enough for any JSON Schema that is written as a table.
MAX_DEPTH: Final = 64

_STRING_OR_COMMENT: Final = re.compile(
    r'''"""(?:[^"\\]++|\\.|"(?!""))*+"{0,5}|"(?:[^"\\\n]++|\\.)*+"?|'''
    r"""'''(?:[^']++|'(?!''))*+'{0,5}|'[^'\n]*+'?|#[^\n]*""",
    re.DOTALL,
)
_DEEP_KEY: Final = re.compile(rf"(?:\.[\w \t-]*+){{{MAX_DEPTH}}}")
_TOO_DEEP: Final = f"is nested more than {MAX_DEPTH} levels deep"
#: ``tomllib`` needs 100 bytes per digit of a number.
_LONG_WORD: Final = re.compile(rf"\b\w{{{MAX_KEY_CHARS + 1}}}")
_TOO_LONG: Final = f"has a key or number of more than {MAX_KEY_CHARS:,} characters"
_LONG_LIST: Final = 'put a long list of URLs in its own file: urls = ["urls.txt"]'


def read_toml(path: Path) -> tuple[str, dict[str, Any]]:
    """Return a file's text and its table.

    Raises:
        ConfigurationError: The file is not valid TOML, or exceeds a limit.
    """
    text = _read_text(path)
    _check_structure(_STRING_OR_COMMENT.sub("", text), path)
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as exc:
        hint = "put strings in straight quotes; use single quotes if they contain a backslash: 'regex:\\d+'"
        raise ConfigurationError(f"{path} is not valid TOML: {exc}", hint=hint) from exc
    except RecursionError as exc:
        raise ConfigurationError(f"{path} {_TOO_DEEP}") from exc
    _check_value(table, path, depth=0)
    return text, table


def _read_text(path: Path) -> str:
    with path.open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        raise ConfigurationError(f"{path} is larger than {MAX_BYTES // 10**6} MB", hint=_LONG_LIST)
    return re.sub(r"\r+\n?", "\n", decode_text(data))


def _check_structure(structure: str, path: Path) -> None:
    """Reject what would be slow to parse, given a file's text without strings and comments."""
    if sum(map(structure.count, ".=[{")) > MAX_KEYS:
        raise ConfigurationError(f"{path} has more than {MAX_KEYS:,} keys")
    if structure.count(",") > MAX_ENTRIES:
        raise ConfigurationError(f"{path} has more than {MAX_ENTRIES:,} list entries", hint=_LONG_LIST)
    if _LONG_WORD.search(structure):
        raise ConfigurationError(f"{path} {_TOO_LONG}")
    if _DEEP_KEY.search(structure):
        raise ConfigurationError(f"{path} {_TOO_DEEP}")


def _check_value(value: object, path: Path, *, depth: int) -> None:
    if depth > MAX_DEPTH:
        raise ConfigurationError(f"{path} {_TOO_DEEP}")
    if isinstance(value, int) and value.bit_length() > 64:
        raise ConfigurationError(f"{path} has an integer of more than 64 bits")
    if isinstance(value, dict) and any(len(key) > MAX_KEY_CHARS for key in value):
        raise ConfigurationError(f"{path} {_TOO_LONG}")
    if isinstance(value, dict | list):
        for entry in value.values() if isinstance(value, dict) else value:
            _check_value(entry, path, depth=depth + 1)
