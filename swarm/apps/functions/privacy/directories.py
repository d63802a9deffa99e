"""The part of a directory that is sent as an input. The rule is that of the drop-ins' shared files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarm.apps.functions.privacy.known import list_secrets
from swarm.apps.functions.privacy.listing import Listing, check_files
from swarm.apps.functions.privacy.names import check_named
from swarm.content.layout import CACHE_NAME, Layout, find_root
from swarm.errors import ConfigurationError
from swarm.system.text.counts import format_list
from swarm.system.text.paths import show_path

#: Git, Jupyter and macOS leave these among ordinary data. A command misses one only if it names it.
BOOKKEEPING: Final = re.compile(r"\.(gitattributes|gitignore|gitkeep|keep|ipynb_checkpoints|localized|_.+)")
_MAX_LISTED: Final = 50


class SentDirectory:
    """The files and directories below a path that may leave this machine. Its paths are relative to that one.

    Args:
        named: Other paths that the user has named. Those within the directory are sent, and links may lead to any.
            A repository's ``.git`` is sent only if it is among them.

    Attributes:
        members: The paths that are sent.
        withheld: The reason for each one that stays.

    Raises:
        ConfigurationError: The directory itself is private, or has too many files.
    """

    def __init__(self, path: Path, named: Iterable[str | Path] = ()) -> None:
        self.path: Final = path
        top = os.path.realpath(path)
        others = set(map(os.path.realpath, named))
        is_named_history = os.path.basename(top) == ".git" and top in others
        if not is_named_history and (reason := check_named(top)):
            hint = "copy the files that are needed and have no secrets to another directory, and send that"
            if os.path.basename(top) == ".git":
                hint = "to send the history, write it to a file with git bundle, and name that file"
            raise ConfigurationError(f"{path} cannot be sent, because {reason}", hint=hint)
        roots = tuple(sorted({top, *others}, reverse=True))  # the innermost comes first
        layout = Layout(directory=top, home=os.path.expanduser("~"), shared=roots)
        inner = [root for root in roots if find_root(root, [top])]
        listing = Listing(layout, inner)
        if top not in listing.stamps:
            raise ConfigurationError(f"{path} cannot be sent, because {listing.withheld.get(top, 'it is a cache')}")
        withheld = listing.withheld | check_files(listing.stamps, roots, list_secrets())
        start = len(top.rstrip("/")) + 1
        self.withheld: Final = {one[start:]: withheld[one] for one in sorted(withheld)}
        self.members: Final = {one[start:] for one in listing.stamps.keys() - withheld.keys()}
        for root in inner:  # a named file may be in a hidden directory
            self.members.update(map(str, Path(root[start:]).parents))
        self.members.difference_update(("", os.curdir))
        self._roots: Final = roots

    def list_hidden(self) -> list[str]:
        """Return the hidden paths that stay, apart from caches, which nobody misses."""
        return [one for one in self.withheld if _is_hidden(one) and not CACHE_NAME.fullmatch(os.path.basename(one))]

    def list_incomplete(self) -> list[str]:
        """Return the directories in or below which a program such as ``tar`` would miss a hidden path."""
        missed = (Path(one) for one in self.list_hidden() if not BOOKKEEPING.fullmatch(os.path.basename(one)))
        return sorted({str(parent) for one in missed for parent in one.parents})

    def check_visible(self, link_hint: str, file_hint: str) -> None:
        """Raise ``ConfigurationError`` if a path stays that is not hidden. Any listing or pattern would miss it."""
        visible = [one for one in self.withheld if not _is_hidden(one)]
        if not visible:
            return
        lines = [f"{show_path(self.path.absolute() / one)}: {self.withheld[one]}" for one in visible]
        hints = (link_hint if self._leads_out(one) else file_hint for one in visible)
        heading = f"{show_path(self.path.absolute())} was not sent, because these would be missing from it:"
        raise ConfigurationError(format_list(heading, lines, _MAX_LISTED), hint="\n".join(dict.fromkeys(hints)))

    def _leads_out(self, member: str) -> bool:
        return find_root(os.path.realpath(self.path / member), self._roots) is None


def _is_hidden(path: str) -> bool:
    return os.path.basename(path).startswith(".")
