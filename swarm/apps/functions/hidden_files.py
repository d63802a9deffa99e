"""The watch for calls that look for a hidden file which ``Pool.put`` has left out of a directory.

A worker gets only checksums of those paths. Unlike ``observer``, this also runs on workers with ``--tasks``, but only
once a call has such a directory.
"""

from __future__ import annotations

import glob
import itertools
import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from swarm.apps.functions.privacy.names import check_private
from swarm.apps.functions.wrappers import SHELL_WORD, Announcer, Wrapper, replace_everywhere, watch_method
from swarm.content.call_values import ANY_DIRECTORY, ANY_HIDDEN, InputFile, hash_hidden
from swarm.content.layout import find_root

#: A word with the rest of its path, as in ``"/my data"/a.csv``.
_PATH_WORD: Final = re.compile(SHELL_WORD.pattern + r"""(/[^\s'"<>|;&()]*)?""")


class HiddenFiles:
    """The watch of one process.

    Attributes:
        missed: The first such path that was looked for, with the name of its directory. A final slash marks a directory
            that lacks such a path, and that a subprocess was given.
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
        """Note a command's paths and its working directory. What it reads there cannot be seen."""
        directory = os.path.abspath(os.fsdecode(cwd or ""))
        words = []
        for argument in map(os.fsdecode, args if isinstance(args, list | tuple) else [args]):
            words.append(argument)
            if not os.path.exists(os.path.join(directory, argument)):  # a path may have spaces
                words += (word.strip("'\"") + rest for _, word, rest in _PATH_WORD.findall(argument))
        paths = [os.path.normpath(os.path.join(directory, word)) for word in words]
        for path in paths:
            self._note_path(path, is_pattern=True)
        for path, (top, file) in itertools.product([*paths, directory], self._directories.items()):
            if path == os.path.dirname(top):  # as in: tar -C PARENT NAME
                self._note_directory(top, top, file)
            elif find_root(path, [top]):
                for match in (path, *glob.glob(path)):
                    self._note_directory(match, top, file)

    def _note_directory(self, path: str, top: str, file: InputFile) -> None:
        """Note a subprocess's directory if it lacks hidden files, as that of ``git -C PATH log`` lacks ``.git``."""
        is_incomplete = ANY_DIRECTORY in file.hidden or hash_hidden(os.path.relpath(path, top)) in file.hidden
        if self.missed is None and is_incomplete and os.path.isdir(path):
            self.missed = f"{file.name}{path.removeprefix(top)}/"

    def _note_path(self, path: Any, *, is_pattern: bool = False) -> None:
        """Note a lookup. A pattern counts if it asks for hidden files, as ``.*`` and ``*/.done`` do, but not ``*``."""
        name = os.path.abspath(os.fsdecode(path))
        if self.missed is not None or (top := find_root(name, list(self._directories))) is None:
            return
        file = self._directories[top]
        parts = name.removeprefix(top).split("/")[1:]
        for count, part in enumerate(parts, 1):
            member = "/".join(parts[:count])
            may_be_any = ANY_HIDDEN in file.hidden or (is_pattern and glob.has_magic(member))
            if part.startswith(".") and check_private(part) and (may_be_any or hash_hidden(member) in file.hidden):
                self.missed = f"{file.name}/{member}"
                return
