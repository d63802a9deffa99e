"""The advice for a call that needs a file which was withheld. It never proposes to send a key or a password store."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from swarm.apps.functions.pool.notices import PRIVATE_REMEDY
from swarm.apps.functions.privacy.files import check_file
from swarm.apps.functions.privacy.names import CREDENTIALS, KEY, OWN_KEY, check_directory, check_private, is_secret_path
from swarm.apps.programs import reasons
from swarm.apps.programs.files.offer import build_offer
from swarm.apps.programs.files.returned_paths import check_returned
from swarm.apps.programs.files.rules import check_paths
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.reasons import Obstacle
from swarm.content.layout import Layout
from swarm.content.offered_files import CHANGED_LINK
from swarm.errors import ConfigurationError
from swarm.system.process.reading import LockKeepingPath
from swarm.system.text import shell
from swarm.system.text.paths import show_path
from swarm.system.text.terminal import escape_line

#: Nobody should be told to send a directory with more files than this for the sake of one.
_MAX_EXAMINED: Final = 10_000
#: Any other reason may be a false alarm, so the advice says how to send the file.
_CERTAIN: Final = (CREDENTIALS, KEY, OWN_KEY)


def describe_unshared(path: Path, layout: Layout) -> Obstacle:
    """Return the gap for a file below the paths of ``--read`` and ``--files``."""
    gap = reasons.WITHHELD_FILE.about(_show(path))
    if not _may_send(path) or _has_key(path):
        return gap._replace(remedy=f"{PRIVATE_REMEDY} If calls only list its directory, move it elsewhere.")
    return _add_options(gap, ["--read" if layout.is_read_only(str(path)) else "--files", show_path(path)])


def describe_refused(path: Path, reason: str, layout: Layout | None) -> Obstacle:
    """Return the gap for a file that an added host has asked for.

    Naming that file limits the run to the named paths, so the options name the program's directories too.
    """
    gap = reasons.PRIVATE_FILE.about(_show(path), reason)
    if layout is None or reason in _CERTAIN or not _may_send(path):
        return gap._replace(remedy=PRIVATE_REMEDY)
    if reason == CHANGED_LINK:
        return gap._replace(remedy="Change the link in the program.")
    roots = build_offer(layout.directory).paths
    is_special = os.path.exists(path) and not (path.is_file() or path.is_dir())
    # The options send no special file, and with them, no call could change source files.
    if is_special or check_returned(str(path), str(path), is_from_call=False):
        return gap._replace(remedy="Calls that do not need such a file still get help.")
    if not all(map(_may_send_tree, roots)):
        return gap
    paths = dict.fromkeys(map(show_path, (*roots, str(path))))
    return _add_options(gap, [word for one in paths for word in ("--files", one)])


def add_fetched_paths(gap: Obstacle, layout: Layout) -> Obstacle:
    """Complete the options that share a path, because added hosts would no longer fetch the program's other files."""
    if gap.options[:1] not in (("--read",), ("--files",)) or layout.shared or not NOTICES.is_fetching:
        return gap
    roots = build_offer(layout.directory).paths
    if not all(map(_may_send_tree, roots)):
        return gap._replace(options=(), needs_trust=False)
    options = [word for root in roots for word in ("--files", show_path(root))]
    return _add_options(gap, [*options, *gap.options])._replace(needs_trust=False)


def _show(path: Path) -> str:
    return shell.quote(escape_line(show_path(path)))


def _add_options(gap: Obstacle, options: list[str]) -> Obstacle:
    remedy = f"{reasons.DISCLOSURE_CONDITION}, add:\n  {shell.join(options)}"
    return gap._replace(remedy=remedy, options=tuple(options), may_disclose=True)


def _may_send(path: Path) -> bool:
    """Judge a path by its names."""
    try:
        check_paths([path])
    except ConfigurationError:
        return False
    return not any(map(is_secret_path, (str(path), os.path.realpath(path))))


def _has_key(path: Path) -> bool:
    """Return whether a shared path has stayed because it is a key or credentials."""
    if check_directory(str(path)):
        return True
    with contextlib.suppress(OSError):
        if path.is_file() and not check_private(path.name):
            return check_file(LockKeepingPath(path), {}) in _CERTAIN
    return False


@functools.cache
def _may_send_tree(root: str) -> bool:
    """Return False for a path that is too large, or that has a password store, and so is probably personal."""
    if Path.home().is_relative_to(root) or not _may_send(Path(root)):
        return False
    files = list(itertools.islice(_iter_shared(root), _MAX_EXAMINED + 1))
    return len(files) <= _MAX_EXAMINED and not any(map(is_secret_path, files))


def _iter_shared(root: str) -> Iterator[str]:
    for parent, directories, names in os.walk(root):
        directories[:] = [one for one in directories if not (check_private(one) or check_directory(f"{parent}/{one}"))]
        yield from (f"{parent}/{name}" for name in names if not check_private(name))
