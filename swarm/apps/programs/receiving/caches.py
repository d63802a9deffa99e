"""The search for a library's cache that has what a failed call has missed, and the options that would share it.

The paths come from a worker, so they are only looked up. Nothing is read or sent because of them.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterator
from typing import Final, NamedTuple

from swarm.apps.functions.privacy.names import is_secret_path
from swarm.apps.functions.unshared import SCRATCH_VARIABLE
from swarm.apps.programs import reasons
from swarm.apps.programs.reasons import Obstacle
from swarm.content.environment import HOME, TEMPORARY, EnvironmentReport, Kind
from swarm.content.layout import find_root
from swarm.system.text import shell
from swarm.system.text.terminal import escape_line

#: The directory of one library, if it is in a usual place.
_IN_HOME: Final = re.compile(r"~/(\.cache/|\.local/share/|\.(?!cache\b|config\b|local\b))[^/]+")
#: tiktoken's cache. Calls have another temporary directory than the program, so they need the variable.
_TIKTOKEN_DIRECTORY: Final = "data-gym-cache"
_TIKTOKEN_VARIABLE: Final = "TIKTOKEN_CACHE_DIR"
#: Without this, Hugging Face's libraries ask their server even for a file that they have.
_HUB_OFFLINE: Final = "HF_HUB_OFFLINE"
_HUB_PATH: Final = re.compile(r"/huggingface/|/(models|datasets)--")
HUB_HOST: Final = "huggingface.co"
HUB_REMEDY: Final = f"If calls only use the shared cache, set {_HUB_OFFLINE}=1, and add --env {_HUB_OFFLINE}."


class Cache(NamedTuple):
    """A directory, and the variables that calls need in order to use it. A value of None is the program's own."""

    directory: str
    variables: dict[str, str | None]

    @property
    def obstacle(self) -> Obstacle:
        settings = [f"{name}={shell.quote(value)}" for name, value in self.variables.items() if value is not None]
        options = ["--read", shell.quote(self.directory), *(f"--env {name}" for name in self.variables)]
        return reasons.LIBRARY_CACHE.about(escape_line(self.directory), " ".join([*settings, "swarm python", *options]))

    def explain_failure(self, function: str) -> str:
        return f"A call of {function}() failed after {self.obstacle.cause}\n{self.obstacle.remedy}"


def find_cache(report: EnvironmentReport | None) -> Cache | None:
    """Return the cache that has the last of the missed paths that this machine has."""
    for kind, name in reversed(report.observations if report else ()):
        if kind not in (Kind.CACHE, Kind.PATH) or "\0" in name or ".." in name.split("/"):
            continue
        for path, cache in _list_candidates(name, is_hidden=kind == Kind.CACHE):
            if not is_secret_path(path) and os.path.exists(path) and os.path.isdir(cache.directory):
                if _HUB_PATH.search(path):
                    cache.variables[_HUB_OFFLINE] = "1"
                return cache
    return None


def blame_cache(report: EnvironmentReport | None, gap: Obstacle) -> Obstacle:
    """Return a gap with a library's cache as its reason, if the worker has missed something that is in one here."""
    cache = find_cache(report)
    if cache is None:
        return gap
    return gap._replace(cause=cache.obstacle.cause, remedy=cache.obstacle.remedy, options=(), needs_trust=True)


def _list_candidates(name: str, *, is_hidden: bool) -> Iterator[tuple[str, Cache]]:
    """Yield the paths at which the program's own process may find what a worker has looked for, with their caches."""
    path = os.path.expanduser(name) if name.startswith(f"{HOME}/") else name
    moved = {
        variable: os.path.abspath(os.path.expanduser(value))
        for variable, value in sorted(os.environ.items())
        if value and variable != "TMPDIR" and SCRATCH_VARIABLE.fullmatch(variable)
    }
    for variable, directory in moved.items():
        if find_root(path, [directory]):  # the worker has the variable, or it has its default value
            yield path, Cache(_narrow(variable, directory, os.path.relpath(path, directory)), {})
    if not is_hidden:
        return
    parts = name.split("/")
    for variable, directory in moved.items():
        for rest in ("/".join(parts[start:]) for start in range(2, len(parts))):
            yield f"{directory}/{rest}", Cache(_narrow(variable, directory, rest), {variable: None})
    if library := _IN_HOME.match(name):
        yield path, Cache(os.path.expanduser(library[0]), {})
    elif parts[:2] == [TEMPORARY, _TIKTOKEN_DIRECTORY]:
        directory = f"{tempfile.gettempdir()}/{_TIKTOKEN_DIRECTORY}"
        yield os.path.join(directory, *parts[2:]), Cache(directory, {_TIKTOKEN_VARIABLE: directory})


def _narrow(variable: str, directory: str, rest: str) -> str:
    """Return one library's part of the directory that a variable names."""
    return f"{directory}/{rest.partition('/')[0]}" if variable == "XDG_CACHE_HOME" else directory
