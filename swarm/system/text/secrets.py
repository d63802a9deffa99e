"""Recognition of passwords, tokens and keys in text and in files."""

from __future__ import annotations

import os
import re
from typing import Final

from swarm.system.text.patterns import compile_lazily

_SENSITIVE_NAME: Final = (
    r"(?P<name>(?<![\w.-])[\w.-]{0,40}?(?:key|token|secrets?|password\d?|passwd|passphrase|pwd|signature"
    r"|credentials?|session|sess(?:ion)?_?id|authorization|cookies?|jwt|(?<![a-z])(?:pass|auth|sig|sid|[ht]?otp)))"
)
URL_CREDENTIALS: Final = compile_lazily(
    r"(?:postgres(?:ql)?://[^/:@\s]*:|(?<!postgres)(?<!postgresql)://)(?P<value>[^/\s]+)@"
)
#: Secrets within other text: a URL's credentials, a query or form parameter, and a JSON string.
EMBEDDED_SECRETS: Final = (
    URL_CREDENTIALS,
    compile_lazily(rf"(?:^|[?&\s]){_SENSITIVE_NAME}=(?P<value>[^&#]+)", re.IGNORECASE),
    compile_lazily(rf'"{_SENSITIVE_NAME}"\s*:\s*"(?P<value>(?:[^"\\]|\\.)+)"', re.IGNORECASE),
)
#: JSON web tokens, HTTP credentials, private keys, and the keys of AWS, GitHub, Google, Slack and Stripe.
TOKEN_FORMATS: Final = (
    r"eyJ[\w-]{8,}\.eyJ",
    r"Bearer [\w.~+/-]{8}",
    r"BEGIN [A-Z ]*PRIVATE KEY",
    r"A[KS]IA[0-9A-Z]{16}",
    r"gh[oprsu]_\w{30}",
    r"github_pat_\w{20}",
    r"AIza[\w-]{35}",
    r"xox[abprs]-\d",
    r"rk_live_\w{16}",
    r"sk_live_\w{16}",
    r"A(?i:uthorization: ?basic) \S{8}",  # if all begin with a literal, the search is several times faster
    r"a(?i:uthorization: ?basic) \S{8}",
)
ACCESS_TOKEN: Final = compile_lazily(rf"\b(?:{'|'.join(TOKEN_FORMATS)})")
#: Secrets in error messages: a token with the rest of its line, and a value in a ``repr`` or a header.
_IN_MESSAGE: Final = (
    compile_lazily(rf"(?P<value>{ACCESS_TOKEN.pattern}.*)"),
    compile_lazily(
        rf"""{_SENSITIVE_NAME}(?:['"]: ?|=|: (?=\S{{12}}))(?P<value>b?'[^']*'?|b?"[^"]*"?|[^\s,)}}&]+)""", re.IGNORECASE
    ),
)
MASK: Final = "***"

#: The patterns by their literal starts, which are faster to find. Code that only mentions a PEM header does not match.
_PRIVATE_KEYS: Final = {
    b"PRIVATE KEY": compile_lazily(
        rb"PRIVATE KEY(?: BLOCK)?-----(?:(?:[\r\n]|\\[rn])+[ \t]*\w|[^-]{0,100}?[A-Za-z0-9+/]{40})"
    ),
    b"Private-Lines: ": compile_lazily(rb"Private-Lines: \d"),  # PuTTY
    b"AGE-SECRET-KEY-1": compile_lazily(rb"AGE-SECRET-KEY-1[A-Z0-9]{58}"),
}
_KEY_NAME: Final = compile_lazily(r"(?i).+\.(env|jks|kdbx|key|p12|pem|pfx|ppk)|id_(dsa|ecdsa|ed25519|rsa)")
_CREDENTIAL_NAME: Final = compile_lazily(
    r"(?i)\.env(rc|[._-](?!dist|example|sample|template).+)?|[._]netrc|\.(git-credentials|htpasswd|my\.cnf|npmrc"
    r"|pgpass|pypirc|s3cfg)|\.(aws|azure|docker|git|gnupg|kube|ssh)|\.?(credentials|secrets?)(\.(ini|json|toml|ya?ml))?"
    r"|secrets\.py|(client_secret.*|kaggle|token)\.json"
)
_SECRET_WORDS: Final = frozenset({"APIKEY", "KEY", "KEYS", "MNEMONIC", "PASSWORD", "PAT", "SECRET", "TOKEN", "WEBHOOK"})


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


def is_secret_variable(name: str, value: str) -> bool:
    """Return whether an environment variable holds a secret, rather than a path or the name of a desktop session."""
    if re.match(r"(DESKTOP|GDM|GNOME|I?TERM|KDE|WT|XDG)\w*SESSION", name) or (
        value[:1] == "/" and os.path.exists(value)
    ):
        return False
    is_named = is_sensitive_name(name) or not _SECRET_WORDS.isdisjoint(re.findall("[A-Z]+", name.upper()))
    return is_named or find_secret(value) is not None or ACCESS_TOKEN.search(value) is not None


def has_private_key(data: bytes) -> bool:
    return any(start in data and pattern.search(data) for start, pattern in _PRIVATE_KEYS.items())


def is_credential_name(name: str) -> bool:
    """Return whether a file or directory with this name usually holds passwords or tokens."""
    return _CREDENTIAL_NAME.fullmatch(name) is not None


def is_key_name(name: str) -> bool:
    return _KEY_NAME.fullmatch(name) is not None


def remove_url_credentials(data: bytes) -> bytes:
    return re.sub(rb"(?<=://)[^/\s]+@", b"", data)
