"""Recognition of passwords, tokens and keys among the parameters of a URL.

A name alone proves little: ``key=price`` sorts a list, and ``pageToken=…`` continues it. The more ordinary a name is,
the more its value must therefore look generated.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import unquote

from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import ACCESS_TOKEN, is_sensitive_name

#: A parameter of a query, a path or a fragment, or a string in JSON. The value is not consumed, because it may be a URL
#: with parameters of its own. The name of ``user[password]`` is ``password``.
_PARAMETER: Final = compile_lazily(r'(?<![\w.%-])([\w.-]{1,64})\]?(?:=|"\s*:\s*")(?=([^&#;"][^&#;"=]{0,200}))')

#: Names that only secrets have, as in ``api_key=abc``.
_SECRET_NAME: Final = compile_lazily(
    r"(?i)(password|passwd|passphrase|pwd|.secret|(access|api|auth|private|refresh|secret)[_-]?(key|token)"
    r"|jwt|(?<![a-z])[ht]?otp|phpsessid|jsessionid)$"
)
#: A switch, as in ``show_password=true``, or a sample from an API's manual.
_PUBLIC_VALUE: Final = compile_lazily(r"(?i).|true|false|yes|no|on|off|none|null|undefined|demo(_key)?|test|your[_-].*")
#: Names that are mostly those of secrets. ``token=erc721`` and ``auth=Smith2019`` are too short to be one.
_TOKEN_NAME: Final = compile_lazily(
    r"(?i)^(auth|secret|token)$|(?<![a-z])(sig|signature|(client|id|session|user)[_-]?token"
    r"|(app|bearer|consumer|developer|licen[cs]e|security|subscription)[_-]?(key|token))$"
)
_MIN_TOKEN_CHARS: Final = 16
_MIN_TOKEN_RUN_CHARS: Final = 6
#: Names that also select records, as in ``key=PROJ-1234`` and ``session=Fall2024``.
_KEY_NAME: Final = compile_lazily(
    r"(?i)^((client|service|session|user|ws)[_-]?)?key$|(?<![a-z])(app[_-]?id|authorization|session([_-]?id)?)$"
)
#: Longer than MongoDB's IDs, and than any part of a UUID.
_MIN_KEY_CHARS: Final = 25
_MIN_KEY_RUN_CHARS: Final = 13
_ETHEREUM_ADDRESS: Final = compile_lazily(r"0x[\da-fA-F]{40}")

#: The position in a list. Its value may look like any secret.
_CURSOR_NAME: Final = compile_lazily(
    r"(?i)(after|before|continuation|cursor|delta|marker|next|offset|page|pagination|paging|prev(ious)?|resumption"
    r"|scroll|skip|start|sync)[_-]?(key|token)?$"
)
#: A field's name or a number, as in ``sort_key=created_at``.
_PLAIN_VALUE: Final = compile_lazily(r"[A-Za-z]?[a-z]{0,15}([_.-][a-z]{1,15})?|\d{1,5}")
#: An OAuth or one-time code, unless it is a product's. Country, currency and status codes are shorter.
_CODE_NAME: Final = compile_lazily(r"(?i)((o?auth|authorization|access|login|reset|verification|oob)[_-]?)?code")
_MIN_CODE_CHARS: Final = 6


def find_url_key(url: str) -> str | None:
    """Return the name of a parameter that holds a password, a token or a key."""
    return next((name for name, value in _list_parameters(url) if _is_key(name, value)), None)


def find_possible_key(text: str) -> str | None:
    """Like ``find_url_key``, but include doubtful parameters such as ``productKey=9f86d0…``, and search any text."""
    return next((name for name, value in _list_parameters(text) if _may_be_key(name, value)), None)


def _list_parameters(text: str) -> list[tuple[str, str]]:
    """Return the decoded names and values. Decoding reveals nested parameters, but ends ``%23secret`` at its ``#``."""
    decoded = unquote(text)
    if "=" not in decoded and '"' not in decoded:  # the usual case, and a list may have millions of URLs
        return []
    parameters: list[tuple[str, str]] = _PARAMETER.findall(decoded)
    if decoded != text:
        text = re.sub(r"(?i)%5[BD]", lambda bracket: unquote(bracket[0]), text)
        parameters += [(name, unquote(value)) for name, value in _PARAMETER.findall(text)]
    return parameters


def _is_key(name: str, value: str) -> bool:
    if _SECRET_NAME.search(name):
        return not _PUBLIC_VALUE.fullmatch(value)
    if _CURSOR_NAME.search(name) or _ETHEREUM_ADDRESS.fullmatch(value):
        return False
    if _TOKEN_NAME.search(name) or ACCESS_TOKEN.match(value):
        return len(value) >= _MIN_TOKEN_CHARS and _has_mixed_run(value, _MIN_TOKEN_RUN_CHARS)
    return len(value) >= _MIN_KEY_CHARS and bool(_KEY_NAME.search(name)) and _has_mixed_run(value, _MIN_KEY_RUN_CHARS)


def _may_be_key(name: str, value: str) -> bool:
    if _is_key(name, value):
        return True
    if _CODE_NAME.fullmatch(name):
        return len(value) >= _MIN_CODE_CHARS
    if _CURSOR_NAME.search(name) or not is_sensitive_name(name):
        return False
    return not (name.lower().endswith("key") and _PLAIN_VALUE.fullmatch(value))


def _has_mixed_run(value: str, min_chars: int) -> bool:
    """Return whether a value has an unbroken run with both letters and digits, unlike ``best-teas-of-2024``."""
    runs = re.findall(r"[A-Za-z\d]+", value)
    return any(len(run) >= min_chars and not run.isalpha() and not run.isdigit() for run in runs)
