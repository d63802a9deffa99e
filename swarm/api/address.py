"""Validation of root URLs and API keys, shared by all commands."""

from __future__ import annotations

from urllib.parse import urlsplit

from swarm.errors import ConfigurationError, MalformedInput
from swarm.urls.canonical import canonical, with_scheme

__all__ = ["normalize_root_url", "parse_api_key"]


def normalize_root_url(text: str) -> str:
    """Return a root's URL in canonical form: HTTP or HTTPS, a host, an optional path and no trailing slash.

    HTTP clients disagree on how to parse backslashes and user names. Normalising first ensures that the URL that is
    compared is also the one that is connected to.

    Raises:
        ConfigurationError: The URL is invalid.
    """
    try:
        parts = urlsplit(text.strip())
        if parts.fragment:
            raise ConfigurationError(
                "this is a join link for workers, not the root's URL",
                hint=f"pass the link to swarm-worker, or use {parts.scheme}://{parts.netloc} here",
            )
        if parts.scheme not in {"http", "https"} or not parts.hostname:
            raise ConfigurationError(f"{text} is not a valid root URL", hint=f"did you mean {with_scheme(text)}?")
        if "\\" in text:
            raise MalformedInput("it contains a backslash")
        parts = urlsplit(canonical(text))
    except (MalformedInput, ValueError) as exc:
        raise ConfigurationError(f"{text!r} is not a valid root URL: {exc}") from exc
    return f"{parts.scheme}://{parts.netloc}{parts.path.rstrip('/')}"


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
