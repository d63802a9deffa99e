"""File names that other programs treat specially."""

from __future__ import annotations

import re
import unicodedata
from typing import Final

_INSTRUCTION_NAME: Final = re.compile(
    r"(?:agents?|claude|codebuddy|codex|copilot-instructions|crush|gemini|iflow|opencode|qwen|replit|skill|warp)"
    r"(?:\.local|\.override)?\.md|.+\.(?:agent|chatmode|instructions|prompt)\.md"
)


def fold(path: str) -> str:
    """Return a key that is equal for paths that some file system treats as the same."""
    return unicodedata.normalize("NFKC", path.upper().casefold())


def is_instruction_name(name: str) -> bool:
    """Return whether coding agents load a file with this name as instructions."""
    return _INSTRUCTION_NAME.fullmatch(fold(name)) is not None
