"""Recognition of passwords, tokens and keys in text."""

from __future__ import annotations

import re
from typing import Final

__all__: list[str] = []

_SENSITIVE_NAME: Final = (
    r"(?P<name>(?<![\w.-])[\w.-]{0,40}?(?:key|token|secrets?|password\d?|passwd|passphrase|pwd|signature"
    r"|credentials?|session|sess(?:ion)?_?id|authorization|cookies?|jwt|(?<![a-z])(?:pass|auth|sig|sid|[ht]?otp)))"
)
#: Secrets within other text: a URL's credentials, a query or form parameter, and a JSON string.
EMBEDDED_SECRETS: Final = (
    re.compile(r"(?:postgres(?:ql)?://[^/:@\s]*:|(?<!postgres)(?<!postgresql)://)(?P<value>[^/\s]+)@"),
    re.compile(rf"(?:^|[?&\s]){_SENSITIVE_NAME}=(?P<value>[^&#]+)", re.IGNORECASE),
    re.compile(rf'"{_SENSITIVE_NAME}"\s*:\s*"(?P<value>(?:[^"\\]|\\.)+)"', re.IGNORECASE),
)
#: JSON web tokens, HTTP credentials, private keys, and the keys of AWS, GitHub, Google, Slack and Stripe.
ACCESS_TOKEN: Final = re.compile(
    r"\b(?:eyJ[\w-]{8,}\.eyJ|Bearer [\w.~+/-]{8}|BEGIN [A-Z ]*PRIVATE KEY|A[KS]IA[0-9A-Z]{16}|gh[oprsu]_\w{30}"
    r"|github_pat_\w{20}|AIza[\w-]{35}|xox[abprs]-\d|[rs]k_live_\w{16}|(?i:authorization: ?basic) \S{8})"
)
#: Secrets in error messages: a token with the rest of its line, and a value in a ``repr`` or a header.
_IN_MESSAGE: Final = (
    re.compile(rf"(?P<value>{ACCESS_TOKEN.pattern}.*)"),
    re.compile(
        rf"""{_SENSITIVE_NAME}(?:['"]: ?|=|: (?=\S{{12}}))(?P<value>b?'[^']*'?|b?"[^"]*"?|[^\s,)}}&]+)""", re.IGNORECASE
    ),
)
MASK: Final = "***"


def is_sensitive_name(name: str) -> bool:
    """Return whether a parameter, header or key with this name is likely to hold a secret."""
    return re.fullmatch(_SENSITIVE_NAME, name, re.IGNORECASE) is not None


def find_secret(text: str) -> str | None:
    """Return the name of a password, token or key that can be recognised in a text, if there is one."""
    match = next(filter(None, (pattern.search(text) for pattern in EMBEDDED_SECRETS)), None)
    return match and (match.groupdict().get("name") or "credentials")


def mask_secrets(line: str) -> str:
    """Replace the passwords, tokens and keys that can be recognised in a line of text."""
    for pattern in (*_IN_MESSAGE, *EMBEDDED_SECRETS):
        for match in reversed([*pattern.finditer(line)]):
            line = line[: match.start("value")] + MASK + line[match.end("value") :]
    return line
