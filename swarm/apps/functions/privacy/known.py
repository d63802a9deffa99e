"""The secrets that this process can know: those in its environment, and in the private files of its program.

Watching which files the program opens would take an audit hook, which slows down all of it. The files are therefore
found where libraries look for them, and where the program's source and command line name them.
"""

from __future__ import annotations

import codecs
import contextlib
import functools
import glob
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm import _VARIABLES
from swarm.apps.functions.privacy.names import check_private
from swarm.apps.functions.privacy.search import search_data
from swarm.apps.functions.privacy.values import is_doubtful, is_likely_secret, is_plain, is_random
from swarm.system.text.patterns import compile_lazily
from swarm.system.text.secrets import is_credential_name, is_key_name, is_secret_variable

#: A shorter value would also occur by chance.
MIN_SECRET_CHARS: Final = 8
#: A larger file is not searched for passwords and tokens.
MAX_TEXT_BYTES: Final = 1_000_000
#: A hidden file with more values than this is a cache, whose hashes would pass for secrets.
_MAX_SETTINGS: Final = 200
_LIBRARY_PATHS: Final = (
    "/site-packages/",
    "/dist-packages/",
    os.path.dirname(os.__file__),
    str(Path(__file__).parents[3]),
)
_PATH_LITERAL: Final = compile_lazily(r"""["']([\w./~-]{4,200})["']""")
#: A line of a dotenv, INI, TOML, YAML or JSON file.
_SETTING: Final = compile_lazily(
    r"""^[ \t{]*(?:export[ \t]+)?["']?(?P<name>[\w.-]+)["']?[ \t]*[=:][ \t]*
    (?:"(?P<double>[^"]*)"|'(?P<single>[^']*)'|(?P<bare>.*?)[ \t]*(?:[ \t]\#.*)?\r?$)""",
    re.MULTILINE | re.VERBOSE,
)


class Setting(NamedTuple):
    """A value in a private file."""

    file: Path
    name: str
    value: str


def _read_initial_variables() -> Mapping[str, str]:
    """Return the environment with which this process started, or else the one that it had when it imported us."""
    try:
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
    except OSError:
        entries = []
    variables = {name: value for name, _, value in (entry.partition("=") for entry in entries)}
    return variables if "PATH" in variables else _VARIABLES  # setproctitle overwrites the original


INITIAL_VARIABLES: Final = _read_initial_variables()


def list_secret_variables() -> Iterator[tuple[str, str]]:
    """Yield the names and values of the variables that may be secret. The program may have removed one."""
    for name, value in dict.fromkeys((*INITIAL_VARIABLES.items(), *os.environ.items())):
        if len(value.strip()) >= MIN_SECRET_CHARS and is_secret_variable(name, value):
            yield name, value.strip()


def list_secrets() -> Mapping[bytes, str]:
    """Return the values that count as secrets wherever they occur, each with its origin."""
    return _list_secrets(os.getcwd(), tuple(os.environ.items()))


def list_settings(*sources: Path) -> list[Setting]:
    """Return the values in the program's private files. ``sources`` are modules that it has not imported yet."""
    return _list_settings(sources, os.getcwd(), tuple(os.environ.items()))


def is_dotenv(file: Path) -> bool:
    return "env" in file.name and (is_credential_name(file.name) or is_key_name(file.name))


def read_text(path: Path) -> bytes | None:
    """Return a small text file in an encoding that extends ASCII, or None for any other file."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size > MAX_TEXT_BYTES:
            return None
        start = file.peek()
        if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return file.read().decode("utf-16", "replace").encode()
        return None if b"\0" in start else file.read().removeprefix(codecs.BOM_UTF8)


@functools.lru_cache(maxsize=1)
def _list_secrets(*_cache_key: object) -> Mapping[bytes, str]:
    secrets = {value: name for name, value in list_secret_variables() if not is_doubtful(name, value)}
    for file, name, value in list_settings():
        if is_likely_secret(name, value) or is_random(value) or any(search_data(os.fsencode(value), {})):
            secrets[value] = f"{name} in {file.name}"
    # A word, such as the password postgres, also occurs in ordinary text.
    return {
        os.fsencode(value): origin
        for value, origin in secrets.items()
        if len(value) >= MIN_SECRET_CHARS and not (value.isalpha() and is_plain(value))
    }


@functools.lru_cache(maxsize=1)
def _list_settings(sources: Sequence[Path], *_cache_key: object) -> list[Setting]:
    settings: list[Setting] = []
    for file in sorted({Path(path).resolve() for path in _list_candidates(sources) if os.path.isfile(path)}):
        with contextlib.suppress(OSError):
            matches = list(_SETTING.finditer(os.fsdecode(read_text(file) or b"")))
            if len(matches) <= _MAX_SETTINGS or is_dotenv(file):
                settings += (
                    Setting(file, one["name"], one["double"] or one["single"] or one["bare"] or "") for one in matches
                )
    return settings


def _list_candidates(sources: Sequence[Path]) -> Iterator[str]:
    """Yield the paths at which the program may have read a private file."""
    directories = {os.getcwd()}
    literals = {argument.rpartition("=")[2] for argument in sys.argv}
    literals.update(_PATH_LITERAL.findall(" ".join(sys.orig_argv)))  # the program may follow -c
    for source in {*map(str, sources), *_list_own_sources()}:
        directories.add(os.path.dirname(os.path.abspath(source)))
        with contextlib.suppress(OSError):
            literals.update(_PATH_LITERAL.findall(os.fsdecode(read_text(Path(source)) or b"")))
    parents = {str(parent) for directory in directories for parent in Path(directory).parents}
    names = {".env", *filter(_is_private, literals)}
    for directory in directories | parents:
        yield from (os.path.join(directory, os.path.expanduser(name)) for name in names)
    # The program may compute a name, or join it from parts.
    for pattern in (".env.*", "*.env", *(f"*/{name}" for name in names if "/" not in name)):
        yield from glob.glob(pattern)


def _is_private(path: str) -> bool:
    return any(check_private(name) for name in Path(path).parts[-2:] if name != os.pardir)


def _list_own_sources() -> Iterator[str]:
    for name, module in list(sys.modules.items()):
        if name.startswith("swarm._private."):  # our copies of packages are outside of the usual directories
            continue
        file = vars(module).get("__file__") if type(module) is type(sys) else None
        if isinstance(file, str) and not any(path in file for path in _LIBRARY_PATHS):
            yield file
