"""The check of the pickles that a drop-in sends."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from typing import Final

from swarm.apps.functions.privacy.known import Setting, list_secret_variables, list_secrets, list_settings
from swarm.apps.functions.privacy.search import list_items, search_data
from swarm.apps.functions.privacy.values import MIN_PASSWORD_CHARS, has_suspect_name, is_doubtful, may_be_secret
from swarm.errors import ConfigurationError
from swarm.system.text.secrets import has_private_key


class SecretCheck:
    """The search of pickles.

    Args:
        allowed: The variables that the caller has named. They may be in its environment or in a private file.
    """

    def __init__(self, allowed: Collection[str]) -> None:
        self._allowed: Final = _list_values(allowed)
        known = list_secrets()
        settings = [one for one in list_settings() if one.name not in allowed]
        #: The secrets in private files.
        self._settings: Final = [one for one in settings if os.fsencode(one.value) in known]
        #: Further ones, such as PINs, that are recognised only as the values of fields with their names.
        self._fields: Final = [
            one for one in settings if has_suspect_name(one.name) and may_be_secret(one.name, one.value)
        ]
        #: The name and the value of each variable that may be secret.
        self._variables: Final = [(name, value) for name, value in list_secret_variables() if name not in allowed]
        self._certain: Final = [one for one in self._variables if not is_doubtful(*one)]

    def is_public(self, text: str) -> bool:
        """Return whether a text has neither a secret variable's value nor a private key, however doubtful."""
        data = self._mask_allowed(os.fsencode(text))
        return not (any(_has_value(data, value) for _, value in self._variables) or has_private_key(data))

    def has_secret(self, data: bytes) -> bool:
        return any(self._search(data))

    def check(self, data: bytes, subject: str) -> None:
        """Raise ``ConfigurationError`` if a pickle has a secret. ``subject`` is its name."""
        for finding, name in self._search(data):
            if name is None:
                remedy = "read it from a variable, and use swarm python --env NAME, or env=['NAME']"
            else:
                remedy = f"use swarm python --env {name}, or env=[{name!r}]"
            raise ConfigurationError(
                f"{subject} has {finding}, so it was not sent", hint=f"to let the workers' owners see it, {remedy}"
            )

    def _search(self, data: bytes) -> Iterator[tuple[str, str | None]]:
        """Yield a description of each secret, and the name that would allow it, if it has one."""
        data = self._mask_allowed(data)
        for name, value in self._certain:
            if _has_value(data, value):
                yield f"the value of the secret variable {name}", name
        settings = [one for one in self._settings if os.fsencode(one.value) in data]
        for one in (*settings, *self._list_fields(data)):
            yield f"the value of {one.name} in {one.file.name}", one.name
        for finding in search_data(data, {}):
            yield finding, None

    def _list_fields(self, data: bytes) -> list[Setting]:
        fields = [
            one for one in self._fields if any(os.fsencode(name) in data for name in (one.name, one.name.lower()))
        ]
        items = {(str(key).lower(), str(value)) for key, value in list_items(data)} if fields else set()
        return [one for one in fields if (one.name.lower(), one.value) in items]

    def _mask_allowed(self, data: bytes) -> bytes:
        """Replace the allowed values with placeholders of the same length, so that a pickle can still be parsed."""
        for value in self._allowed:
            data = data.replace(value, b"*" * len(value))
        return data


def _list_values(names: Collection[str]) -> list[bytes]:
    """Return the values of some variables, longest first, because one may contain another."""
    values = [os.environ[name].strip() for name in names if name in os.environ]
    values += [one.value for one in list_settings() if one.name in names]
    return sorted((os.fsencode(value) for value in values if len(value) >= MIN_PASSWORD_CHARS), key=len, reverse=True)


def _has_value(data: bytes, text: str) -> bool:
    """Return whether some data has a value. A word, such as the password postgres, must not be a part of another."""
    value = os.fsencode(text)
    if value not in data:
        return False
    if not (value.isalpha() and value.islower()):
        return True
    return re.search(rb"(?<![a-z_])%b(?![a-z_])" % value, data) is not None
