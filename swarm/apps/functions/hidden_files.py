"""The watch for calls that look for a hidden file which ``Pool.put`` has left out of a directory.

A worker gets only checksums of those paths. Unlike ``observer``, this also runs on workers with ``--tasks``, but only
once a call has such a directory.
"""

from __future__ import annotations

import glob
import os
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from swarm.apps.functions.privacy.names import check_private
from swarm.apps.functions.wrappers import SHELL_WORD, Announcer, Wrapper, replace_everywhere, watch_method
from swarm.content.call_values import ANY_HIDDEN, InputFile, hash_hidden
from swarm.content.layout import find_root


class HiddenFiles:
    """The watch of one process.

    Attributes:
        missed: The first such path that was looked for, with the name of its directory.
    """

    def __init__(self) -> None:
        self.missed: str | None = None
        self._directories: Final[dict[str, InputFile]] = {}
        self._is_installed = False

    def watch(self, files: Iterable[tuple[InputFile, bytes]]) -> None:
        """Add a call's inputs. Those of earlier calls stay, because the process may have kept their paths."""
        for file, path in files:
            if not file.is_directory or not (file.hidden or self._directories):
                continue
            for name in map(os.fsdecode, (path, os.path.realpath(path))):
                if file.hidden:
                    self._directories[name] = file
                else:  # equal content has the same path
                    self._directories.pop(name, None)
        if self._directories and not self._is_installed:
            self._install()

    def _install(self) -> None:
        self._is_installed = True
        lookups = (open, os.chdir, os.listdir, os.lstat, os.open, os.scandir, os.stat)
        wrappers = [Wrapper(one, lambda error, *_, **__: self._note_path(error.filename)) for one in lookups]
        wrappers += [
            Announcer(os.access, lambda path, *_, **__: self._note_path(path)),
            Announcer(glob.iglob, self._note_pattern),
            Announcer(os.system, lambda command: self._note_command(None, command)),
        ]
        replace_everywhere(wrappers)
        watch_method(Path, "glob", lambda path, pattern, **_: self._note_pattern(pattern, root_dir=path))
        watch_method(Path, "rglob", lambda path, pattern, **_: self._note_pattern(f"**/{pattern}", root_dir=path))
        watch_method(subprocess.Popen, "__init__", self._note_command)

    def _note_pattern(self, pathname: Any, *, root_dir: Any = None, **_kwargs: Any) -> None:
        self._note_path(os.path.join(os.fsdecode(root_dir or ""), os.fsdecode(pathname)), is_pattern=True)

    def _note_command(self, _process: object, args: Any, *_args: Any, cwd: Any = None, **_kwargs: Any) -> None:
        """Note the paths that a command names. Its own attempts to open them cannot be seen."""
        for argument in map(os.fsdecode, args if isinstance(args, list | tuple) else [args]):
            for _, word in (("", argument), *SHELL_WORD.findall(argument)):
                self._note_pattern(word.strip("'\""), root_dir=cwd)

    def _note_path(self, path: Any, *, is_pattern: bool = False) -> None:
        """Note a lookup. A pattern counts if it asks for hidden files, as ``.*`` and ``*/.done`` do, but not ``*``."""
        name = os.path.abspath(os.fsdecode(path))
        if self.missed is not None or (top := find_root(name, list(self._directories))) is None:
            return
        file = self._directories[top]
        parts = name.removeprefix(top).split("/")[1:]
        for count, part in enumerate(parts, 1):
            member = "/".join(parts[:count])
            may_be_any = file.hidden == ANY_HIDDEN or (is_pattern and glob.has_magic(member))
            if part.startswith(".") and check_private(part) and (may_be_any or hash_hidden(member) in file.hidden):
                self.missed = f"{file.name}/{member}"
                return
