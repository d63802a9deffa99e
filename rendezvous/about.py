"""The text of ``--about``, with which a project presents itself on the join page and the public status page."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError
from swarm.system.text.decoding import decode_text

#: About a screen of a phone, so that the instructions for joining stay in reach.
MAX_CHARACTERS: Final = 2_000
#: Leaves room for any encoding and indentation.
_MAX_BYTES: Final = 64 * 1024
#: A blank line, or the start of an item of a list.
_BREAK: Final = re.compile(r"\n\s*\n|\n(?= *(?:[-*•]|\d\.) )")
_AS_UTF8: Final = "save it as plain text (UTF-8)"


def read_about(path: Path | None) -> tuple[str, ...]:
    """Return the paragraphs of a file. Each item of a list is one.

    Raises:
        ConfigurationError: The file is unreadable, empty, too long or not plain text.
    """
    if path is None:
        return ()
    try:
        with path.expanduser().open("rb") as file:
            data = file.read(_MAX_BYTES + 1)
    except OSError as exc:
        raise ConfigurationError(
            f"cannot read --about {path}: {exc.strerror}", hint="pass the path of a text file"
        ) from exc
    text = decode_text(data)
    if "\0" in text or text.startswith("{\\rtf"):
        raise ConfigurationError(f"--about {path} is not plain text", hint=_AS_UTF8)
    blocks = _BREAK.split("\n".join(text.splitlines()))
    paragraphs = tuple(" ".join(block.split()) for block in blocks if block.strip())
    if len(data) > _MAX_BYTES or sum(map(len, paragraphs)) > MAX_CHARACTERS:
        raise ConfigurationError(f"--about {path} is too long", hint=f"shorten it to {MAX_CHARACTERS:,} characters")
    if "\N{REPLACEMENT CHARACTER}" in text:
        raise ConfigurationError(f"--about {path} has damaged characters", hint=_AS_UTF8)
    if not paragraphs:
        raise ConfigurationError(f"--about {path} is empty", hint="describe the project in it, or omit the option")
    return paragraphs
