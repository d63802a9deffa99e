"""The files that Git ignores."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.apps.functions.distributions import SITE_DIRECTORIES

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

#: Git sets these for its hooks. They would select another repository.
_REPOSITORY_VARIABLES: Final = ("GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE")
#: For each path, this prints the ignore file, the line number, the pattern and the path.
_CHECK_IGNORE: Final = ("-c", "core.fsmonitor=false", "check-ignore", "--stdin", "-z", "--verbose", "--non-matching")


class Ignores:
    """The ignore rules for one bundle.

    Args:
        resources: Closing this stack ends the Git processes.
    """

    def __init__(self, resources: contextlib.ExitStack) -> None:
        self._resources: Final = resources
        self._processes: Final[dict[tuple[Path, bool], subprocess.Popen[bytes]]] = {}
        self._specs: Final[dict[Path, GitIgnoreSpec | None]] = {}

    def is_ignored(self, path: Path, root: Path) -> bool:
        """Return whether Git ignores a path, or would do so if the project at ``root`` were a repository."""
        links = (parent for parent in path.parents if root in parent.parents and parent.is_symlink())
        if any(self.is_ignored(link, root) for link in links):
            return True
        path = path.parent.resolve() / path.name
        if not SITE_DIRECTORIES.isdisjoint(path.parts):  # a virtual environment ignores everything
            return False
        top = self._find_top(path, root.resolve())
        is_repository = (top / ".git").exists()
        with contextlib.suppress(OSError):
            return self._ask_git(top, path, is_repository=is_repository)
        # Git is not installed, or refuses another user's repository. In that case, it still knows the global rules.
        with contextlib.suppress(OSError):
            if self._ask_git(top, path, is_repository=False):
                return True
        return any(self._match(directory, path) for directory in path.parents if directory.is_relative_to(top))

    def _find_top(self, path: Path, root: Path) -> Path:
        """Return a path's repository, or else the outermost directory whose rules do not exclude the whole project."""
        top = path.parent
        parents = list(_list_parents(path))
        if parents and (parents[-1] / ".git").exists():
            return parents[-1]
        for directory in parents:
            if directory in root.parents and self._match(directory, root):
                break
            if directory == root or (directory / ".gitignore").is_file():
                top = directory
        return top

    def _ask_git(self, top: Path, path: Path, *, is_repository: bool) -> bool:
        if (top, is_repository) not in self._processes:
            self._processes[top, is_repository] = self._start_git(top, is_repository=is_repository)
        process = self._processes[top, is_repository]
        assert process.stdin is not None  # noqa: S101 -- it is a pipe
        assert process.stdout is not None  # noqa: S101 -- it is a pipe
        process.stdin.write(b"./" + os.fsencode(path.relative_to(top)) + b"\0")
        response = b""
        while response.count(b"\0") < 4:
            data = process.stdout.read(4096)
            if not data:
                raise BrokenPipeError
            response += data
        pattern = response.split(b"\0")[2]
        return bool(pattern) and not pattern.startswith(b"!")

    def _start_git(self, top: Path, *, is_repository: bool) -> subprocess.Popen[bytes]:
        variables = {name: value for name, value in os.environ.items() if name not in _REPOSITORY_VARIABLES}
        variables["GIT_FLUSH"] = "1"
        command = ["git"]
        if not is_repository:
            empty = self._resources.enter_context(tempfile.TemporaryDirectory())
            subprocess.run([*command, "init", "--bare", empty], env=variables, capture_output=True, check=False)
            command += [f"--git-dir={empty}", "--work-tree=."]
        process = subprocess.Popen(
            [*command, *_CHECK_IGNORE],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            cwd=top,
            env=variables,
        )
        self._resources.enter_context(process)
        self._resources.callback(process.kill)  # a fork of this program may hold its input open
        return process

    def _match(self, directory: Path, path: Path) -> bool | None:
        """Return the verdict of one directory's ignore files, or None if they do not mention a path."""
        if directory not in self._specs:
            lines = []
            for file in (directory / ".git" / "info" / "exclude", directory / ".gitignore"):
                if file.is_file():
                    lines += file.read_text(encoding="utf-8-sig", errors="replace").splitlines()
            self._specs[directory] = _parse_patterns(filter(_is_valid_pattern, lines)) if lines else None
        if (spec := self._specs[directory]) is None:
            return None
        suffix = "/" if path.is_dir() else ""
        return spec.check_file(path.relative_to(directory).as_posix() + suffix).include


def _list_parents(path: Path) -> Iterator[Path]:
    """Yield the directories above a path, up to the top of its repository."""
    for directory in path.parents:
        yield directory
        if (directory / ".git").exists():
            return


def _parse_patterns(lines: Iterable[str]) -> GitIgnoreSpec:
    from pathspec import GitIgnoreSpec  # it is slow to import, and Git itself usually answers

    return GitIgnoreSpec.from_lines(lines)


def _is_valid_pattern(line: str) -> bool:
    """Return False for a line that Git skips too, such as one that ends with a backslash."""
    try:
        _parse_patterns([line])
    except (ValueError, re.error):
        return False
    return True
