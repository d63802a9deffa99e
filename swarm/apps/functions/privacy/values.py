"""The judgement of one named value. Withholding a variable needs less evidence than withholding a file or a pickle."""

from __future__ import annotations

import os
import re
from typing import Final

from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import ACCESS_TOKEN, is_sensitive_name

MIN_PASSWORD_CHARS: Final = 6
#: A shorter value is more likely to be a token of a text.
_MIN_TOKEN_CHARS: Final = 12
#: A longer value without a dot or a slash may be a passphrase.
_MAX_WORD_CHARS: Final = 20

_PASSWORD_NAME: Final = compile_lazily(
    r"(?i)(password\d?|passwd|passphrase|secret(_value)?|(access|account|api|auth|private|secret)[_-]?key)$"
)
#: These also occur in names such as ``first_pass``.
_SHORT_PASSWORD_NAME: Final = compile_lazily(r"(?i)(?<![a-z])(pass|pwd?)$")
_TOKEN_NAME: Final = compile_lazily(r"(?i)token$")
#: These names look sensitive, but their values seldom are.
_PUBLIC_NAME: Final = compile_lazily(
    r"(?i)^key$|pub(lic)?[_-]?key|[a-z](?<!api)key$|(change|continuation|next|page)_?token$"
)
#: Even a number or a word may be a secret if its variable has such a name.
_SUSPECT_NAME: Final = compile_lazily(
    r"(?i)(?<![a-z])(auth|cred(s|entials?)?|pass(code|wd|word)?|pepper|pin|priv(ate)?|pwd?|salt)(?![a-z])"
    r"|(?<!by)pass$|pwd?$"
)
_SPECIAL_TOKEN: Final = compile_lazily(r"<[\w|/ ▁-]*>|\[[A-Z_]+\]")
#: The gap in a template, an example, or the name of another variable.
_PLACEHOLDER: Final = compile_lazily(
    r"[<\[].*[>\]]|.*(\{.*\}|%[s(]).*|\$\w+|\*+|[A-Z_]+_(KEY|KEY_ID|PASSWORD|SECRET|TOKEN)"
    r"|(?i:.*(\.\.\.|xxx|your|changeme).*|(my[_-]?)?(pass|passwd|password|pwd|secret))"
)
_LONG_RUN: Final = compile_lazily(r"[A-Za-z\d]{16,}")
_NUMBERS: Final = compile_lazily(r"-?\d{1,12}(\.\d+)?([eE]-?\d+)?([,;: ] ?-?\d{1,12}(\.\d+)?)*")
_HOST: Final = compile_lazily(
    r"([a-z][a-z\d+]*://)?(([a-z\d-]+\.)+[a-z]{2,12}|[\d.]{7,15}|[a-z-]+)(:\d+)?(/v?\d{0,2})?"
)
#: A part of a word, as in ``eu-west-1``, ``UTF8`` or ``-Xmx4g``.
_SYLLABLE: Final = compile_lazily(r"([A-Z]?[a-z]{0,15}|[A-Z]{0,15})(\d{1,8}[A-Za-z]{0,2})?")


def is_plain(value: str) -> bool:
    """Return whether a value is a number, a path, a host name, a word or some options of a command."""
    if _NUMBERS.fullmatch(value) or os.path.exists(os.path.expanduser(value)):
        return True
    if _HOST.fullmatch(value) and ("." in value or ":" in value):
        return True
    if "://" in value or not all(map(_SYLLABLE.fullmatch, re.split(r"[-_./:~=, ]", value))):
        return False
    return len(value) <= _MAX_WORD_CHARS or "/" in value or value.startswith("-")


def is_placeholder(value: str) -> bool:
    return _PLACEHOLDER.fullmatch(value) is not None and not is_random(value)


def is_random(value: str) -> bool:
    """Return whether a value has a long run of letters with digits in several places, unlike ``Ec2InstanceLimits``."""
    return any(len(re.findall(r"\d+", run)) > 1 for run in _LONG_RUN.findall(value))


def has_suspect_name(name: str) -> bool:
    return any(pattern.search(name) for pattern in (_PASSWORD_NAME, _SUSPECT_NAME))


def may_be_secret(name: str, value: str) -> bool:
    if value.lower() in ("", "0", "1", "false", "no", "true", "yes"):
        return False
    return has_suspect_name(name) or not is_plain(value)


def is_likely_secret(name: str, value: str) -> bool:
    """Return whether a name announces a secret, and its value fits. ``SORT_KEY=timestamp`` is none."""
    if len(value) < MIN_PASSWORD_CHARS or is_placeholder(value) or _is_location(value):
        return False
    if _PASSWORD_NAME.search(name):
        return True
    if _SHORT_PASSWORD_NAME.search(name):
        return "pw" in name.lower() or not (value.isalpha() or _NUMBERS.fullmatch(value))
    if _PUBLIC_NAME.search(name):
        return False
    if _TOKEN_NAME.search(name):
        return len(value) >= _MIN_TOKEN_CHARS and (is_random(value) or not is_word(value))
    return is_sensitive_name(name) and is_random(value)


def is_doubtful(name: str, value: str) -> bool:
    """Return whether only an ambiguous name suggests that a variable is secret, as in ``SORT_KEY=timestamp``."""
    if value.lower() in ("changeme", "password"):  # it protects nothing, and vocabularies have it
        return True
    if has_suspect_name(name) or "SECRET" in name.upper():
        return False
    if is_likely_secret(name, value) or ACCESS_TOKEN.search(value):
        return False
    return is_plain(value) or (_SPECIAL_TOKEN.fullmatch(value) is not None and not is_random(value))


def is_word(value: str) -> bool:
    """Return whether a value is an identifier without digits, or two words with a hyphen."""
    return re.fullmatch(r"[^\W\d]+([-.][^\W\d]+)?", value) is not None


def _is_location(value: str) -> bool:
    if value.startswith(("/", "./", "~/", "http://", "https://")):
        return not is_random(value)
    return "/" in value and is_plain(value)
