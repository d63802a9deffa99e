"""The test that an inherited variable must pass. Nobody has chosen to send it, so it stays if there is any doubt."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.privacy.values import has_suspect_name, is_random, may_be_secret
from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import is_sensitive_name

#: Bash exports a function as a variable with this prefix.
FUNCTION_PREFIX: Final = "BASH_FUNC_"
#: An absolute path, alone, in a list or in a compiler's option.
_PATH: Final = compile_lazily(r"""(?<![^\s:;,="'(])(?:-[A-Z]|file://)?(?P<top>/[\w.-]+)[^\s:;,"'?&|]*""")
#: The name of a field or an option within a value.
_FIELD: Final = compile_lazily(r"""(?<![\w.-])(?:[\w.-]++(?=["']? ?[=:])|--[\w-]++(?= [^-]))""")
#: A login, as in ``user:password@tcp(host)``, ``user/password@host``, ``-u user:password`` or ``-uuser -ppassword``.
_LOGIN: Final = compile_lazily(
    r"(?:\w:|(?<![\w/.-])\w++/)[^\s/@]{1,200}@\w"
    r"""|(?<!\S)(?:-u ?|--user[ =])["']?[A-Za-z][\w.@-]*+(?:[:,]| -p ?)[^\s$-]"""
)
#: A password after ``-P`` or in Samba's ``user%password``, or words that may be a recovery phrase.
_PASSWORD: Final = compile_lazily(r"(?<!\S)-[Pp] ?[A-Za-z]+\d|^[\w.-]+%[A-Za-z]\S{5,}$|^[a-z]{3,8}( [a-z]{3,8}){3,}$")
#: A key or a UUID, even if it is written in groups.
_HEXADECIMAL: Final = compile_lazily(r"(?i)(?=[\d:-]{0,32}[a-f])(?:[\da-f]{2}[:-]?){12}")
#: A shorter word, such as ``Xmx4g`` or ``py3k``, cannot be told from a random one. A fraction's digits are skipped.
_LONG_WORD: Final = compile_lazily(r"(?<![A-Za-z\d])(?!(?<=\d\.)\d+\b)[A-Za-z\d!#$&*@^]{8,}")
_PIECE: Final = compile_lazily(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|\d+|.")
_MAX_PIECE_CHARS: Final = 15
#: Random text changes between cases, digits and symbols about every second character.
_MIN_MEAN_PIECE_CHARS: Final = 3.5
#: A word with this many pieces, such as ``resnet50v2``, needs no such mean.
_FEW_PIECES: Final = 4


def is_harmless(name: str, value: str, known: Mapping[bytes, str]) -> bool:
    """Return whether a value has only paths, numbers and readable words, and nothing marks one of them as a secret.

    ``known`` is the result of ``list_secrets``.
    """
    text = _PATH.sub(_omit_path, value)
    if any(search_data(os.fsencode(text), known)):
        return False
    has_own_path = text != value
    if name.endswith("PATH") and has_own_path and all(entry[:1] in "/." for entry in value.split(os.pathsep)):
        return True  # one entry for another machine must not cost calls their programs
    if is_random(text) or _HEXADECIMAL.search(text) or _LOGIN.search(text):
        return False
    if name.startswith(FUNCTION_PREFIX):
        return True
    if _PASSWORD.search(text) or _names_secret(name, text):
        return False
    return all(map(_is_readable, _LONG_WORD.findall(text)))


def _omit_path(match: re.Match[str]) -> str:
    """Omit a path of this machine. Those of Nix and Spack have hashes, but base64 can begin with a slash too."""
    return "" if os.path.isdir(match["top"]) else match[0]


def _names_secret(name: str, text: str) -> bool:
    if (has_suspect_name(name) or name.upper().endswith("PHRASE")) and may_be_secret(name, text):
        return True
    return any(has_suspect_name(field) or is_sensitive_name(field) for field in _FIELD.findall(text))


def _is_readable(word: str) -> bool:
    pieces = _PIECE.findall(word)
    if max(map(len, pieces)) > _MAX_PIECE_CHARS:
        return False
    return len(pieces) <= _FEW_PIECES or len(word) / len(pieces) >= _MIN_MEAN_PIECE_CHARS
