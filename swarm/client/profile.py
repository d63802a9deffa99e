"""The saved login: a root's URL and an API key.

``SWARM_URL`` and ``SWARM_KEY`` override the profile file, and ``SWARM_PROFILE`` sets its path. A key is sent only to
its own root, so a key from one source is never combined with a different URL from the other. Only the owner can read
the file, and the key never appears in a ``repr``.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import attrs
import orjson

from swarm.client.address import is_same_root, normalize_root_url, parse_api_key
from swarm.client.login import KEY_VARIABLE, URL_VARIABLE, locate_profile
from swarm.errors import ConfigurationError
from swarm.system.files.outfile import open_outfile


@attrs.frozen(kw_only=True)
class Profile:
    """A root's URL, with its ``#KEYID`` if it needs one, and an API key for it."""

    url: str
    key: str = attrs.field(repr=False)


def profile_path(environment: Mapping[str, str]) -> Path:
    return Path(locate_profile(environment))


def roots_path(environment: Mapping[str, str]) -> Path:
    """Return the file beside the profile that keeps a cluster's signed root URLs."""
    return profile_path(environment).with_suffix(".roots.json")


def read_profile(environment: Mapping[str, str]) -> Profile:
    """Return the login from the environment or the profile file.

    Raises:
        ConfigurationError: There is no login, the file is invalid, or the key might belong to another root.
    """
    url, key = environment.get(URL_VARIABLE), environment.get(KEY_VARIABLE)
    if not (url and key):
        path = profile_path(environment)
        try:
            file = orjson.loads(path.read_bytes())
            saved = Profile(url=str(file["url"]), key=str(file["key"]))
        except FileNotFoundError:
            missing = URL_VARIABLE if not url else KEY_VARIABLE
            raise ConfigurationError(
                f"not logged in: {path} does not exist, and {missing} is not set",
                hint="ask the operator for a URL and an API key, then run: swarm login URL\nor crawl locally "
                "with: swarm crawl URL",
            ) from None
        except (orjson.JSONDecodeError, KeyError, TypeError, OSError) as exc:
            raise ConfigurationError(
                f"{path} is not a valid profile: {exc}", hint="recreate it with: swarm login URL"
            ) from exc
        if not key and url and not _names_saved_root(normalize_root_url(url), saved.url):
            raise ConfigurationError(
                f"{KEY_VARIABLE} is not set: the key in {path} is for {saved.url}, not for {url}; nothing was sent",
                hint=f"set {KEY_VARIABLE} as well, or unset {URL_VARIABLE}",
            )
        if key and not url and key != saved.key:
            raise ConfigurationError(
                f"{KEY_VARIABLE} is set without {URL_VARIABLE}, and is not the key in {path} for {saved.url}; "
                "nothing was sent",
                hint=f"set {URL_VARIABLE} as well, or unset {KEY_VARIABLE}",
            )
        url = saved.url
        key = saved.key
    return Profile(url=normalize_root_url(url), key=parse_api_key(key))


def _names_saved_root(url: str, saved_url: str) -> bool:
    """Return whether ``url`` is the saved one. It may omit the key ID, but not give another."""
    return is_same_root(url, saved_url) or is_same_root(url, saved_url.partition("#")[0])


def write_profile(environment: Mapping[str, str], profile: Profile) -> Path:
    """Save a profile atomically, readable only by its owner, and return its path."""
    path = profile_path(environment)
    path.parent.mkdir(parents=True, exist_ok=True)
    with open_outfile(str(path), "wb", private=True) as file:
        file.write(orjson.dumps({"url": profile.url, "key": profile.key}, option=orjson.OPT_INDENT_2))
    return path
