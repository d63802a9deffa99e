"""The check of the pickles that a drop-in sends."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from typing import Final

from swarm.errors import ConfigurationError
from swarm.formatting.patterns import compile_lazily
from swarm.formatting.secrets import has_private_key
from swarm.privacy.known import MIN_SECRET_CHARS, list_secret_variables, list_secrets, list_settings
from swarm.privacy.search import OWN_KEY, list_items, search_data
from swarm.privacy.values import has_suspect_name, is_doubtful, is_likely_secret, may_be_secret

#: A text that only quotes a key's header goes on with a few characters and an ellipsis, or with prose.
_WHOLE_KEY: Final = compile_lazily(
    rb"PRIVATE KEY(?: BLOCK)?-----(?:(?!-----).){0,5000}?[A-Za-z0-9+/]{40}"
    rb"|PRIVATE KEY-----\s+[A-Za-z0-9+/]++(?!\s*(?:\.\.\.|\xe2\x80\xa6)|[ ,.:])"
    rb"|Private-Lines: \d|AGE-SECRET-KEY-1",
    re.DOTALL,
)


class SecretCheck:
    """The search of pickles. A certain match is refused, and any other gets a warning.

    Args:
        allowed: The variables that the caller has named.
    """

    def __init__(self, allowed: Collection[str]) -> None:
        values = (os.environ[name].strip() for name in allowed if name in os.environ)
        self._allowed: Final = [os.fsencode(value) for value in values if len(value) >= MIN_SECRET_CHARS]
        self._known: Final = list_secrets()
        #: The secrets, such as PINs, that are recognised only as the values of fields with their names.
        self._fields: Final = [
            one
            for one in list_settings()
            if has_suspect_name(one.name)
            and may_be_secret(one.name, one.value)
            and os.fsencode(one.value) not in self._known
        ]
        #: The values in private files whose names announce a secret.
        self._passwords: Final = [
            one
            for one in list_settings()
            if one.name not in allowed
            and is_likely_secret(one.name, one.value)
            and os.fsencode(one.value) in self._known
        ]
        #: The name of each secret variable by its value, and the names of the doubtful ones.
        self._variables: Final[dict[bytes, str]] = {}
        self._doubtful: Final[set[str]] = set()
        for name, value in list_secret_variables():
            if name in allowed:
                continue
            if is_doubtful(name, value):
                self._doubtful.add(name)
                self._variables.setdefault(os.fsencode(value), name)
            else:
                self._variables[os.fsencode(value)] = name

    def is_public(self, text: str) -> bool:
        """Return whether a text has neither a secret variable's value nor a private key, however doubtful."""
        data = self._remove_allowed(os.fsencode(text))
        return not (self._list_variables(data) or has_private_key(data))

    def check(self, data: bytes, subject: str) -> list[str]:
        """Describe the secrets that a pickle may have, or raise ``ConfigurationError``. ``subject`` is its name."""
        data = self._remove_allowed(data)
        findings = []
        for name in self._list_variables(data):
            if name not in self._doubtful:
                raise _refuse(f"{subject} has the value of the secret variable {name}", name)
            findings.append(f"the value of {name}")
        for one in self._passwords:
            if os.fsencode(one.value) in data:
                raise _refuse(f"{subject} has the value of {one.name} in {one.file.name}", one.name)
        findings += search_data(data, self._known)
        findings += self._list_fields(data)
        if findings and (OWN_KEY.search(data) or (_WHOLE_KEY.search(data) and has_private_key(data))):
            raise ConfigurationError(
                f"{subject} has a private key or a key of the swarm, so it was not sent",
                hint="to let the workers' owners see it, read it from a variable, and name that with --env or env=",
            )
        return findings

    def _list_fields(self, data: bytes) -> list[str]:
        fields = [
            one for one in self._fields if any(os.fsencode(name) in data for name in (one.name, one.name.lower()))
        ]
        items = {(str(key).lower(), str(value)) for key, value in list_items(data)} if fields else set()
        return [
            f"the value of {one.name} in {one.file.name}" for one in fields if (one.name.lower(), one.value) in items
        ]

    def _remove_allowed(self, data: bytes) -> bytes:
        for value in self._allowed:
            data = data.replace(value, b"")
        return data

    def _list_variables(self, data: bytes) -> list[str]:
        return [name for value, name in self._variables.items() if value in data and _is_whole(value, data)]


def _refuse(cause: str, name: str) -> ConfigurationError:
    hint = f"to let the workers' owners see it, use swarm python --env {name}, or env=[{name!r}]"
    return ConfigurationError(f"{cause}, so it was not sent", hint=hint)


def _is_whole(value: bytes, data: bytes) -> bool:
    """Return False if a word, such as the password postgres, is only a part of another."""
    if not (value.isalpha() and value.islower()):
        return True
    return re.search(rb"(?<![a-z_])%b(?![a-z_])" % value, data) is not None
