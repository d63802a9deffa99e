"""Conda environments: their packages, and the variables that activating them sets."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import shutil
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import attrs
import msgspec

from swarm.apps.functions.conda_packages import METADATA_DIRECTORY, list_prefixes
from swarm.apps.functions.privacy.known import INITIAL_VARIABLES
from swarm.apps.functions.privacy.values import has_suspect_name, is_plain, is_random
from swarm.content.environment import MACHINE_VARIABLES
from swarm.errors import ConfigurationError
from swarm.system.text.secrets import is_secret_variable

_ASSIGNMENT: Final = re.compile(r"\b([A-Za-z_]\w*)=")
_SOURCED_SCRIPT: Final = re.compile(r"(?m)^\s*(?:source|\.)\s+\"?\$\{?CONDA_PREFIX\}?\"?/([\w./-]+)")
_PUBLIC_CHANNEL: Final = re.compile(r"https://(conda\.anaconda\.org/(bioconda|conda-forge)|repo\.anaconda\.com/pkgs)/")
_LOCAL_PREFIXES: Final = ("PYTHON", "SWARM_")


class Record(msgspec.Struct, frozen=True):
    """What conda has recorded about a package. The paths of its files are relative to the environment."""

    name: str
    version: str = ""
    files: tuple[str, ...] = ()
    url: str | None = None
    #: The time of the record itself, which conda writes after the package's files.
    written_ns: int = 0

    @property
    def is_public(self) -> bool:
        return _PUBLIC_CHANNEL.match(self.url or "") is not None


class _State(msgspec.Struct):
    env_vars: dict[str, object] = {}


@attrs.frozen
class CondaEnvironment:
    """An environment of conda, mamba, micromamba or pixi."""

    prefix: str

    @property
    def name(self) -> str:
        """What stands for it among the names of a bundle's packages."""
        return self.prefix

    @property
    def is_in_use(self) -> bool:
        """Whether it exists, and has this program's interpreter or an entry of its ``PATH``."""
        return self.prefix in list_prefixes()

    def list_records(self) -> Sequence[Record]:
        directory = Path(self.prefix, METADATA_DIRECTORY)
        return _read_records(directory, directory.stat().st_mtime_ns)

    def has_file(self, path: str) -> bool:
        """Return whether one of its packages has installed a file."""
        parent, name = os.path.split(path)
        relative = os.path.relpath(os.path.join(os.path.realpath(parent), name), os.path.realpath(self.prefix))
        return any(relative in record.files for record in self.list_records())

    def list_variables(self) -> dict[str, str]:
        """Return the variables that its activation has set, and that the program has not changed or removed."""
        variables = {}
        for name in sorted({"CONDA_PREFIX", *self._list_assigned()} - MACHINE_VARIABLES):
            value = INITIAL_VARIABLES.get(name)
            if value is not None and value == os.environ.get(name) and not name.startswith(_LOCAL_PREFIXES):
                variables[name] = value
        return variables

    def is_secret(self, name: str, value: str) -> bool:
        """Return whether one of those must stay here. Unlike the program, activation sets them for any purpose."""
        if has_suspect_name(name) or is_secret_variable(name, value):
            return True
        if self.prefix in value:  # such as a compiler's flags, or a list of URLs of files
            return is_random(value.replace(self.prefix, ""))
        return not is_plain(value)

    def _list_assigned(self) -> Iterator[str]:
        """Yield the variables that its scripts may assign, and those of ``conda env config vars``."""
        prefix = Path(self.prefix)
        for script in prefix.glob("etc/conda/activate.d/*.sh"):
            text = _read_text(script)
            for one in (text, *(_read_text(prefix / path) for path in _SOURCED_SCRIPT.findall(text))):
                yield from _ASSIGNMENT.findall(one)
        with contextlib.suppress(msgspec.DecodeError):
            yield from msgspec.json.decode(_read_text(prefix / METADATA_DIRECTORY / "state"), type=_State).env_vars
        for file in prefix.glob("etc/conda/env_vars.d/*"):
            with contextlib.suppress(msgspec.DecodeError):
                yield from msgspec.json.decode(_read_text(file), type=dict[str, object])


def find_own_environment() -> CondaEnvironment | None:
    """Return the environment of this program's interpreter, if it is one of conda's."""
    return CondaEnvironment(sys.prefix) if sys.prefix in list_prefixes() else None


def find_environment(path: str) -> CondaEnvironment | None:
    """Return the environment that has installed a file, if it is in use."""
    for prefix in list_prefixes():
        with contextlib.suppress(ConfigurationError):
            if path.startswith(f"{prefix}/") and CondaEnvironment(prefix).has_file(path):
                return CondaEnvironment(prefix)
    return None


def find_program_environment(program: str) -> CondaEnvironment | None:
    """Return the environment that has installed the program which a command would run."""
    path = shutil.which(program)
    return None if path is None else find_environment(os.path.abspath(path))


@functools.cache
def _read_records(directory: Path, _modified_ns: int) -> Sequence[Record]:
    records = []
    for file in sorted(directory.glob("*.json")):
        try:
            record = msgspec.json.decode(file.read_bytes(), type=Record)
            records.append(msgspec.structs.replace(record, written_ns=file.stat().st_mtime_ns))
        except (OSError, msgspec.DecodeError) as exc:
            raise ConfigurationError(f"conda's record {file} cannot be read: {exc}") from None
    return records


def _read_text(file: Path) -> str:
    try:
        return file.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
