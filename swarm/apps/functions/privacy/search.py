"""The search for passwords and tokens in a pickle, in source code or in a text file."""

from __future__ import annotations

import contextlib
import itertools
import pickletools
import re
from collections.abc import Iterator, Mapping
from typing import Final

from swarm.apps.functions.privacy.values import is_likely_secret, is_placeholder, is_random, is_word
from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import TOKEN_FORMATS, has_private_key

#: Values are recognised by their names only in this much of the data, because that search is slow.
_CHUNK_BYTES: Final = 128 * 1024
#: More than a token needs to be recognised.
_OVERLAP_BYTES: Final = 512
_MAX_NAME_BYTES: Final = 40
#: Tokens and URLs have long runs of these characters. Arrays and prose have none, and can be skipped.
_TOKEN_CHARACTERS: Final = bytes(1 if re.match(rb"[\w.:/@+-]", bytes([code])) else 0 for code in range(256))
_LONG_RUN: Final = b"\1" * 14

#: This project's API keys.
OWN_KEY: Final = compile_lazily(rb"s(?<![A-Za-z]s)(?:rq|op|wk)_[\w-]{43}(?![\w-])")
#: A text that only quotes a key's header goes on with a few characters and an ellipsis, or with prose.
_WHOLE_KEY: Final = compile_lazily(
    rb"PRIVATE KEY(?: BLOCK)?-----(?:(?!-----).){0,5000}?[A-Za-z0-9+/]{40}"
    rb"|PRIVATE KEY-----\s+[A-Za-z0-9+/]++(?!\s*(?:\.\.\.|\xe2\x80\xa6)|[ ,.:])"
    rb"|Private-Lines: \d|AGE-SECRET-KEY-1",
    re.DOTALL,
)
#: The keys of GitLab, Hugging Face, OpenAI and Anthropic, and the webhooks of Slack and Discord.
_FURTHER_FORMATS: Final = (
    r"glpat-[\w-]{20}",
    r"hf_[A-Za-z0-9]{30}",
    r"sk-(?<!\w\wsk-)(?=[\w-]{0,100}\d)[\w-]{20}",
    r"hooks\.slack\.com/services/\w+/\w+/\w{8}",
    r"discord\.com/api/webhooks/\d+/[\w-]{8}",
)
#: An unbounded repetition would take quadratic time.
_BOUNDED_FORMATS: Final = [one.replace(",}", ",200}+") for one in TOKEN_FORMATS]
_TOKEN: Final = compile_lazily("|".join([*_BOUNDED_FORMATS, *_FURTHER_FORMATS]).encode())
#: Base64 in either alphabet, which may be wrapped. A token is not data unless this much of that is on each side.
_BASE64: Final = compile_lazily(rb"(?:[\w+/-]{60,}+\r?\n?)++")
_BASE64_MARGIN_BYTES: Final = 100
_CURL_LOGIN: Final = compile_lazily(rb"""curl [^\n]{0,200}?(?<= )(?:-u ?|--user )["']?([\w.@-]+):([^\s"'$]{6,200})""")
_URL_CREDENTIALS: Final = compile_lazily(rb"://([\w.%+-]*)(?::([!-.0-~]{1,200}))?@[\w\[]")
#: The end of a name, and its value: in quotes, up to the end of a line or a parameter, in SQL, in an element of XML, or
#: as a pickle's next string. A ``<token>`` is usually a word of a corpus.
_ASSIGNMENT: Final = compile_lazily(
    rb"""(?P<ending>pass(?:word\d?|wd|phrase)?|pwd?|secret(?:_value)?|token|key(?<=[\w?&-]key)
        |auth(?:orization)?|cookies?|credentials?|jwt|sess(?:ion)?(?:_?id)?|sid|sig(?:nature)?)
    (?:(?:\\?["'])?[ ]*(?::[ ]*str[ ]*)?[:=][ ]*
        (?:b?\\?["'](?P<quoted>[^"'\r\n\\]{6,200})\\?["']|(?P<bare>[\w+/.@!$#%*-]{6,200}=*)(?=[;&\r\n\x94"']|\Z))
    |(?<=password)[ ]'(?P<literal>[^'\s]{6,200})'
    |(?<!token)>(?P<element>[^<\s]{6,200})</
    |\x94\x8c(?P<length>[\x06-\xc8]))""",
    re.VERBOSE,
)
_TEXT: Final = compile_lazily(rb"[!-~]{6}")
#: Without quotes, such a value is probably code.
_IDENTIFIER: Final = compile_lazily(rb"[A-Za-z_.]+|[A-Za-z\d]{0,12}([_.][A-Za-z\d]{0,12})+")
#: Ordinary data has digests and UUIDs under these names. In a URL's query or a cookie, even those are secret.
_COLUMN_NAME: Final = compile_lazily(
    r"(?i)(.*[_-])?(session_id|sig|signature)|(cache|foreign|idempotency|object|partition|primary|row|s3|sort)[_-]key"
)
_HEXADECIMAL: Final = compile_lazily(r"(?i)(?<![a-z\d])[\da-f]+(?![a-z\d])")
_TOKEN_VALUE: Final = compile_lazily(r"(?a)[\w+/.:=|~%-]+")
#: The name of a key's type or file, as in ``private_key: "PrivateKey"``.
_KEY_LABEL: Final = compile_lazily(r"[\w.]+Key|[\w-]+\.(json|key|pem|txt)")
_NAME_START: Final = compile_lazily(rb"[\w-]*\Z")


def search_data(data: bytes, known: Mapping[bytes, str]) -> Iterator[str]:
    """Yield a description of each secret in some data. A description never has the secret itself.

    Args:
        data: A pickle, or text in an encoding that extends ASCII.
        known: The name of each value that is known to be a secret.
    """
    for value, name in known.items():
        if value in data:
            yield f"the value of {name}"
            data = data.replace(value, b"\0" * len(value))  # it needs no second description
    if len(data) < _OVERLAP_BYTES and not _TEXT.search(data):  # most calls have only a few numbers
        return
    if has_private_key(data) and _WHOLE_KEY.search(data):
        yield "a private key"
    if OWN_KEY.search(data):
        yield "a key of the swarm"
    yield from dict.fromkeys(_search_formats(data))
    yield from dict.fromkeys(_search_assignments(data))


def _search_formats(data: bytes) -> Iterator[str]:
    for start in range(0, len(data), _CHUNK_BYTES):
        chunk = data[start : start + _CHUNK_BYTES + _OVERLAP_BYTES]
        if len(chunk) > _OVERLAP_BYTES and _LONG_RUN not in chunk.translate(_TOKEN_CHARACTERS):
            continue
        if any(map(_is_token, _TOKEN.finditer(data, start, start + len(chunk)))):
            yield "an access token"
        if any(map(_has_password, _URL_CREDENTIALS.finditer(chunk))):
            yield "a URL with a password"
        if any(map(_has_password, _CURL_LOGIN.finditer(chunk))):
            yield "a command with a password"


def _is_token(match: re.Match[bytes]) -> bool:
    before = match.string[max(0, match.start() - 2) : match.start()]
    if len(before) == 2 and before.isalnum():  # in a pickle, one character before a string is its length
        return False
    if _is_within_base64(match):
        return False
    rest = re.match(rb"[\w.~+/-]*", match.string[match.end() : match.end() + _OVERLAP_BYTES])
    assert rest is not None  # noqa: S101 -- it may be empty
    text = (match[0] + rest[0]).decode("latin-1")
    if text.startswith(("AKIA", "ASIA")):  # a protein sequence goes on
        return not rest[0][:1].isalnum()
    value = text.rpartition(" ")[2].rstrip(".")
    return not (text.startswith("BEGIN") or is_word(value) or is_placeholder(value)) or is_random(value)


def _is_within_base64(match: re.Match[bytes]) -> bool:
    """Return whether a match is a part of encoded data. Some megabytes of that have ``AIza`` or ``sk-`` by chance."""
    runs = _BASE64.finditer(match.string, max(0, match.start() - _OVERLAP_BYTES), match.end() + _OVERLAP_BYTES)
    return any(min(match.start() - run.start(), run.end() - match.end()) >= _BASE64_MARGIN_BYTES for run in runs)


def _has_password(match: re.Match[bytes]) -> bool:
    if match[2] is None:
        return is_random(match[1].decode())
    return not is_placeholder(match[2].decode(errors="replace"))


def _search_assignments(data: bytes) -> Iterator[str]:
    items = None
    for match in _ASSIGNMENT.finditer(data[:_CHUNK_BYTES].lower()):
        if match["length"]:
            value = data[match.end() : match.end() + ord(data[match.start("length") : match.end()])]
        else:
            value = data[slice(*match.span(match.lastgroup or 0))]
        if match["bare"] and _IDENTIFIER.fullmatch(value):
            continue
        name = _read_name(data, match)
        text = value.decode(errors="replace")
        is_parameter = bool(match["bare"]) and match.end("ending") == match.start("bare") - 1
        if not _is_secret_value(name, text, is_parameter=is_parameter):
            continue
        if match["length"] and items is None:
            items = {value for _, value in list_items(data)}
        if not match["length"] or text in (items or ()):  # in a list of names, the next string is no value
            yield f"a value for {name}"


def _is_secret_value(name: str, value: str, *, is_parameter: bool) -> bool:
    if name.lower() == "authorization":
        return re.fullmatch(r"(?i)(basic|token) [\w+/.=-]{8,}", value) is not None or is_random(value)
    if name.lower() == "key":
        return is_parameter and is_random(value)
    if _is_ordinary_data(name, value, is_parameter=is_parameter):
        return False
    is_passphrase = re.fullmatch("[a-z ]+", value) and name.lower().startswith("pass") and "pass" not in value
    if " " in value and not (is_passphrase or name.lower() == "cookie"):
        return False
    return is_likely_secret(name, value)


def _is_ordinary_data(name: str, value: str, *, is_parameter: bool) -> bool:
    """Return whether a value is a label, a digest or a word, although its name could be a secret's."""
    if name.lower().endswith("key") and _KEY_LABEL.fullmatch(value):
        return True
    if _COLUMN_NAME.fullmatch(name) and not is_parameter:
        return not is_random(_HEXADECIMAL.sub("", value))
    return name.lower().endswith("token") and not _fits_token(name, value)


def _fits_token(name: str, value: str) -> bool:
    """Return False for a token of a text, or a tokenizer's special one."""
    if _TOKEN_VALUE.fullmatch(value) is None:
        return is_random(value)
    return name.lower() != "token" or is_random(value.replace("-", ""))


def list_items(data: bytes) -> set[tuple[object, object]]:
    """Return the keys and values of the dictionaries at the start of a pickle. Only strings and numbers are known."""
    items: set[tuple[object, object]] = set()
    stack: list[object] = []
    marks = []
    with contextlib.suppress(ValueError, IndexError):  # it is no pickle, or the search has blanked a part
        for opcode, argument, _ in itertools.islice(pickletools.genops(data), _CHUNK_BYTES):
            if opcode.name == "MARK":
                marks.append(len(stack))
            elif opcode.name not in ("FRAME", "MEMOIZE"):
                start = len(stack) - len(opcode.stack_before)
                if pickletools.markobject in opcode.stack_before:
                    start = marks.pop() - opcode.stack_before.index(pickletools.markobject)
                if opcode.name in ("SETITEM", "SETITEMS"):  # the dictionary precedes its keys and values
                    items.update(zip(stack[start + 1 :: 2], stack[start + 2 :: 2], strict=False))
                scalar = argument if isinstance(argument, str) or "INT" in opcode.name else None
                stack[start:] = [scalar] * len(opcode.stack_after)
    return items.union(itertools.pairwise(stack))  # these may belong to a dictionary that ends later


def _read_name(data: bytes, match: re.Match[bytes]) -> str:
    start = _NAME_START.search(data, max(0, match.start() - _MAX_NAME_BYTES), match.start())
    assert start is not None  # noqa: S101 -- it may be empty
    return data[start.start() : match.end("ending")].decode()
