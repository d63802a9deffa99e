"""The rules for the files that a bundle may contain."""

from __future__ import annotations

import errno
import functools
import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from swarm.apps.functions.code.bundle import MAX_BUNDLE_BYTES
from swarm.apps.functions.code.ignores import Ignores
from swarm.apps.functions.distributions import Distribution
from swarm.apps.functions.imports import Module
from swarm.apps.functions.privacy.directories import SentDirectory
from swarm.apps.functions.privacy.files import check_file, describe_withheld
from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.names import CREDENTIALS, HIDDEN, OWN_KEY, is_data_directory
from swarm.errors import ConfigurationError
from swarm.ipfs.trees import measure_member
from swarm.system.text import shell
from swarm.system.text.paths import show_path
from swarm.system.text.secrets import is_credential_name
from swarm.system.text.sizes import format_bytes

COMPILED_SUFFIX: Final = ".so"
_IGNORED: Final = "Git ignores it"
_COMPILED: Final = "it is compiled"
_ARCHIVED: Final = "it is in an archive"
_PUT_HINT: Final = "pass a file to a call with pool.put(path), or a setting as an argument"
#: The modules that build tools write, such as setuptools-scm and protoc.
_GENERATED: Final = re.compile(r"(_+(\w+_)?)?version_*\.py|\w+_pb2(_grpc)?\.py")
_METADATA_FILES: Final = ("METADATA", "PKG-INFO", "entry_points.txt", "requires.txt", "top_level.txt")


class Selection:
    """The files of a bundle.

    Hidden files, ignored files and those with secrets stay behind, unless the user names each by itself.

    Args:
        is_shared: Returns whether a path is sent anyway, as one of a drop-in's shared files.
        has_compiled: Compiled modules are sent too.

    Attributes:
        files: The source of each path in the code directory.
    """

    def __init__(self, ignores: Ignores, is_shared: Callable[[Path], bool], *, has_compiled: bool = False) -> None:
        self._suffixes: Final = (".py", COMPILED_SUFFIX) if has_compiled else (".py",)
        self.files: Final[dict[Path, Path]] = {}
        self._ignores: Final = ignores
        self._is_shared: Final = is_shared
        self._check_file: Final = functools.cache(functools.partial(check_file, known=list_secrets()))
        self._packages: Final[set[Path]] = set()
        self._size_bytes = 0
        #: The reason for each file that stays behind.
        self._left_out: Final[dict[Path, str]] = {}
        self._imported: Final[set[Path]] = set()

    def list_warnings(self) -> Iterator[str]:
        sent = set(self.files.values())
        others = {}
        for file, reason in self._left_out.items():
            if file in sent:
                continue
            if file in self._imported:
                hint = _advise(file, reason)
                yield f"The code imports {show_path(file)}, which is not sent, because {reason}.\n{hint}"
            else:
                others[file] = reason
        yield from describe_withheld(others)

    def add_module(self, module: Module, *, is_required: bool) -> None:
        """Add a module. A package is added whole, because it may import its modules by computed names."""
        if not module.file.is_file():
            reason: str | None = _ARCHIVED
        elif module.file.suffix in (COMPILED_SUFFIX, ".pyd", ".pyc") and module.file.suffix not in self._suffixes:
            reason = _COMPILED
        elif self.files.get(module.path) == module.file:
            reason = None
        else:
            reason = self._check(module.file, module.root)
        if reason is not None and is_required:
            message = f"the function's module {module.file} cannot be sent, because {reason}"
            raise ConfigurationError(message, hint=_advise(module.file, reason))
        if reason is not None:
            self._imported.add(module.file)
            self._left_out[module.file] = reason
            return
        self._add(module.path, module.file)
        directory = module.file.parent
        if module.is_package and self._packages.isdisjoint(module.file.parents):
            self._packages.add(directory)
            for file in self._list_modules(directory, module.root):
                self._add(module.path.parent / file.relative_to(directory), file)

    def add_data(self, source: Path, roots: Sequence[Path], named: Sequence[Path]) -> None:
        """Add a file or a directory, at the same place relative to the modules. ``named`` has all such paths."""
        if not source.exists():
            message = "include takes the paths of existing files and directories, not patterns or module names"
            raise FileNotFoundError(errno.ENOENT, message, str(source))
        root = next((root for root in roots if source.is_relative_to(root)), None)
        if root is None:
            raise ConfigurationError(f"{source} cannot be included, because it is outside the project", hint=_PUT_HINT)
        if not source.is_dir():  # the user has named it by itself
            self._add(source.relative_to(root), source)
            return
        if reason := self._check(source, root):
            raise ConfigurationError(f"{source} cannot be included, because {reason}", hint=_PUT_HINT)
        directory = SentDirectory(source, named)
        self._left_out.update((source / name, reason) for name, reason in directory.withheld.items())
        for file in filter(Path.is_file, map(source.joinpath, sorted(directory.members))):
            if self._is_ignored(file, root):
                self._left_out[file] = _IGNORED
            else:
                self._add(file.relative_to(root), file)

    def add_distribution(self, distribution: Distribution) -> None:
        """Add the files that a distribution has installed, and its metadata."""
        root = distribution.directory.parent
        for path in map(Path, distribution.list_files()):
            reason = self._check(root / path, root)
            is_published_module = path.suffix == ".py" and not distribution.is_from_source
            if reason and not (reason == CREDENTIALS and is_published_module):
                self._left_out[root / path] = reason
            elif (root / path).is_file():
                self._add(path, root / path)
        self.add_metadata(distribution)

    def add_metadata(self, distribution: Distribution) -> None:
        """Add the files that ``importlib.metadata`` reads."""
        for name in _METADATA_FILES:
            if (distribution.directory / name).is_file():
                self._add(Path(distribution.directory.name, name), distribution.directory / name)

    def _check(self, path: Path, root: Path) -> str | None:
        """Return why a path below a project's directory must not be sent, or None. A link's target counts too."""
        reason = self._find_reason(path, root)
        return None if reason is None or self._is_shared(path) else reason

    def _find_reason(self, path: Path, root: Path) -> str | None:
        target = path.resolve()
        if _is_hidden(path, root) or _is_hidden(target, root.resolve()):
            return HIDDEN
        if is_data_directory(str(path)):
            return OWN_KEY
        if path.suffix != ".py" and any(map(is_credential_name, _list_names(path, root))):
            return CREDENTIALS
        for file in filter(Path.is_file, {path, target}):
            if reason := self._check_file(file):
                return reason
        return _IGNORED if self._is_ignored(path, root) else None

    def _is_ignored(self, path: Path, root: Path) -> bool:
        is_built = _GENERATED.fullmatch(path.name) or (path.suffix == COMPILED_SUFFIX and path.suffix in self._suffixes)
        return not is_built and any(self._ignores.is_ignored(one, root) for one in {path, path.resolve()})

    def _list_modules(self, directory: Path, root: Path) -> Iterator[Path]:
        for path in sorted(directory.iterdir()):
            if path.name == "__pycache__" or not _may_be_module(path, self._suffixes):
                continue
            if not path.is_file() and (path.is_symlink() or not path.is_dir()):
                self._left_out[path] = "it is not a regular file or directory"
            elif reason := self._check(path, root):
                self._left_out[path] = reason
            elif path.is_dir():
                yield from self._list_modules(path, root)
            else:
                yield path

    def _add(self, path: Path, source: Path) -> None:
        if path not in self.files:
            self._size_bytes += measure_member(source.stat().st_size)
        if not self.files.setdefault(path, source).samefile(source):
            raise ConfigurationError(f"{source} and {self.files[path]} would both be sent as {path}")
        if self._size_bytes > MAX_BUNDLE_BYTES:
            limit = format_bytes(MAX_BUNDLE_BYTES)
            raise ConfigurationError(f"with {source}, the code and its files exceed {limit}", hint=_PUT_HINT)


def _advise(module: Path, reason: str) -> str:
    """Say how to send a module that stays behind."""
    if reason == _COMPILED:
        return "Only swarm python and the drop-ins send such modules, and only from Linux."
    if reason == _ARCHIVED:
        return "Unpack the archive."
    path = show_path(module)
    return (
        "To let the workers' owners read it, use:\n"
        f"  with swarm.Pool: Pool(include=[{path!r}])\n"
        f"  with other pools: swarm python --read {shell.quote(path)}"
    )


def _list_names(path: Path, root: Path) -> tuple[str, ...]:
    return path.relative_to(os.path.commonpath([path, root])).parts


def _is_hidden(path: Path, root: Path) -> bool:
    return any(name.startswith(".") for name in _list_names(path, root))


def _may_be_module(path: Path, suffixes: Sequence[str]) -> bool:
    if path.is_dir():
        return path.name.isidentifier() and any(any(path.rglob(f"*{suffix}")) for suffix in suffixes)
    return path.suffix in suffixes and not path.name.startswith(".")
