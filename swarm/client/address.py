"""Validation of root URLs and API keys, shared by all commands.

The URL of a root with its own certificate is given to clients as ``URL#KEYID``. They then trust only that key.
"""

from __future__ import annotations

from urllib.parse import SplitResult, urlsplit

from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.net.plain_http import to_https
from swarm.system.net.urls import canonical, is_same, with_scheme


def normalize_root_url(text: str) -> str:
    """Return a root's URL in canonical form: HTTP or HTTPS, a host, an optional path and no trailing slash.

    A ``#KEYID`` is kept. HTTP clients disagree on how to parse backslashes and user names. Normalising first ensures
    that the URL that is compared is also the one that is connected to.

    Raises:
        ConfigurationError: The URL is invalid.
    """
    try:
        parts = urlsplit(text.strip())
        key_id = _parse_key_id(parts)
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise ConfigurationError(f"{text} is not a valid root URL", hint=f"did you mean {with_scheme(text)}?")
        if "\\" in text:
            raise MalformedInput("it contains a backslash")
        parts = urlsplit(canonical(text))
    except (MalformedInput, ValueError) as exc:
        raise ConfigurationError(f"{text!r} is not a valid root URL: {exc}") from exc
    url = f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}"
    return url if key_id is None else add_key_id(to_https(url), key_id)


def split_key_id(url: str) -> tuple[str, str | None]:
    """Split ``URL#KEYID`` into the URL, without a trailing slash, and the key ID if there is one.

    A key ID can be verified only over HTTPS, so it implies that scheme.

    Raises:
        ConfigurationError: The fragment is not a key ID.
    """
    base, _, fragment = url.partition("#")
    if not fragment:
        return base.rstrip("/"), None
    return to_https(base.rstrip("/")), _parse_key_id(urlsplit(url))


def add_key_id(url: str, key_id: str | None) -> str:
    """Append a key ID to an HTTPS URL. A plain URL has no certificate to verify."""
    return f"{url}#{key_id}" if key_id is not None and is_https(url) else url


def is_https(url: str) -> bool:
    return url.lower().startswith("https:")


def is_same_root(one: str, other: str) -> bool:
    """Return whether two root URLs are equivalent and have the same key ID, or none."""
    one_url, _, one_key = one.strip().partition("#")
    other_url, _, other_key = other.strip().partition("#")
    return is_same(one_url, other_url) and one_key == other_key


def _parse_key_id(parts: SplitResult) -> str | None:
    if not parts.fragment:
        return None
    from swarm.protocol.signing import is_key_id  # slow to import

    if "." in parts.fragment or parts.path.endswith("/join"):
        url = f"{parts.scheme}://{parts.netloc}{parts.path.removesuffix('/join')}"
        hint = f"pass the link to swarm-worker, or use {url} here"
        key_id = parts.fragment.rpartition(".")[2]
        if parts.scheme == "https" and is_key_id(key_id):
            hint += f"\nif the root has its own certificate, use '{add_key_id(url, key_id)}'"
        raise ConfigurationError("this is a join link for workers, not the root's URL", hint=hint)
    if not is_key_id(parts.fragment):
        raise ConfigurationError("the key ID after the # in the root's URL is damaged", hint="copy the whole URL")
    return parts.fragment


def parse_api_key(text: str) -> str:
    """Return an API key without surrounding whitespace.

    Raises:
        ConfigurationError: The key is empty or contains invalid characters.
    """
    key = text.strip()
    if not key or not key.isascii() or not key.isprintable() or " " in key:
        raise ConfigurationError(
            "invalid API key", hint="a key is one line of letters and digits, issued by the operator"
        )
    return key
