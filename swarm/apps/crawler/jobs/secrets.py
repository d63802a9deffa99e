"""``${VARIABLE}`` references, which stand in for secrets in job files."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarm.client.jobs.option_types import Option
from swarm.errors import ConfigurationError
from swarm.system.text.secrets import EMBEDDED_SECRETS

_REFERENCE: Final = re.compile(r"\$(\$?)\{([A-Za-z_]\w*)\}", re.ASCII)
#: The only entries of secret options that are saved. Any other header may carry a credential.
_PUBLIC_HEADER: Final = re.compile(
    r"\s*(?:accept[\w-]*|content-type|cache-control|origin|referer|x-requested-with)\s*:", re.IGNORECASE
)
#: A proxy's password may contain a slash, and its URL may lack a scheme.
_PROXY_CREDENTIALS: Final = re.compile(r"^(?:\w+://)?(?P<value>.+)@")


class Redactor:
    """A replacer of secrets with references to environment variables.

    Args:
        prefix: The start of the variables' names, which keeps the secrets of different jobs apart.

    Attributes:
        variables: A description of the secret that each variable must hold.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self.variables: dict[str, str] = {}

    def redact_entry(self, option: Option, text: str) -> str:
        """Return one value of an option without its secrets."""
        if not option.is_secret or (option.separator == ":" and _PUBLIC_HEADER.match(text)):
            return self.redact(text, option.key)
        name, separator, value = text.partition(option.separator or "=")
        if not separator or not re.fullmatch(r"\s*[\w.\[\]$-]+\s*", name):
            return self._refer(option.key, f"the value of {option.flag}")
        name, space = name.strip(), " " * value.startswith(" ")
        return f"{name}{separator}{space}" + self._refer(name, f"the value of the {option.key} {name}")

    def redact(self, text: str, key: str) -> str:
        """Return a text without the passwords, tokens and keys that can be recognised in it."""
        patterns = (_PROXY_CREDENTIALS,) if key == "proxy" else EMBEDDED_SECRETS
        matches = (match for pattern in patterns for match in pattern.finditer(text))
        result, end = "", 0
        for match in sorted(matches, key=lambda match: match.start("value")):
            if match.start("value") >= end:
                name = match.groupdict().get("name")
                reference = self._refer(name or f"{key}-credentials", f"the {name or 'credentials'} in {key}")
                result += escape(text[end : match.start("value")]) + reference
            end = max(end, match.end("value"))
        return result + escape(text[end:])

    def _refer(self, name: str, description: str) -> str:
        base = re.sub(r"[^A-Z0-9]+", "_", f"{self._prefix}_{name}".upper()).strip("_")
        variable = base = base if base[:1].isalpha() else f"JOB_{base}"
        number = 1
        while variable in self.variables:
            number += 1
            variable = f"{base}_{number}"
        self.variables[variable] = description
        return f"${{{variable}}}"


def escape(text: str) -> str:
    """Protect text that looks like a reference from ``expand``."""
    return _REFERENCE.sub(r"$\g<0>", text)


def expand(text: str, environment: Mapping[str, str]) -> str:
    """Replace each ``${VARIABLE}`` with its value, and ``$${`` with ``${``.

    Raises:
        ConfigurationError: A variable is not set, or is empty.
    """

    def replace(match: re.Match[str]) -> str:
        if match[1]:
            return match[0][1:]
        if not environment.get(match[2]):
            raise ConfigurationError(f"the environment variable {match[2]} is not set")
        return environment[match[2]]

    return _REFERENCE.sub(replace, text)
