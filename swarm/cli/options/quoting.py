"""Detection of a selector that the shell split because it had no quotes. Its other words would be taken for URLs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final

from swarm.client.jobs.option_types import Option
from swarm.errors import ConfigurationError
from swarm.system.text import shell

#: A host name or an IP address, with any port and path. ``span.price`` and the like are selectors.
_ADDRESS: Final = re.compile(
    r"(?!(?:[abip]|h[1-6]|t[dhr]|d[dlt]|[ou]l|li|div|span|img|table)\.[\w-]+$)"
    r"(?:localhost|[\w-]+(?:\.[\w-]+)+|\[[0-9a-f:]*:[0-9a-f:.]*\]|[\w-]+(?=:[0-9]+(?:/|$)))(?::[0-9]+)?(?:[/?#].*)?",
    re.IGNORECASE,
)
_SCHEME: Final = re.compile(r"[a-z]+://", re.IGNORECASE)


def check_quotes(arguments: Sequence[str], urls: Sequence[str], options: Iterable[Option]) -> None:
    """Raise ``ConfigurationError`` if some of a command's ``urls`` continue the value of the option before them."""
    flags = {
        flag
        for option in options
        if (option.metavar or "").endswith("SELECTOR") or option.name == "example"
        for flag in (option.flag, option.short)
    }

    def is_stray(word: str) -> bool:
        is_source = word == "-" or _SCHEME.match(word) or _ADDRESS.fullmatch(word) or os.path.exists(word)
        return word in urls and not is_source

    for index, argument in enumerate(arguments):
        flag, has_value, value = argument.partition("=")
        rest = [value, *arguments[index + 1 :]] if has_value else arguments[index + 1 :]
        words = [*takewhile(is_stray, rest[1:])] if flag in flags else []
        if 0 < len(words) < len(urls):
            raise ConfigurationError(
                f"{words[0]} is not a URL; the value of {flag} probably needs quotes",
                hint=f"use: {shell.join([flag, ' '.join([rest[0], *words])])}\nif it is a host, add https:// before it",
            )
