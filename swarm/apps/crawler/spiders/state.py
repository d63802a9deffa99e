"""The local state that lets a repeated ``swarm runspider`` command resume."""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterable
from pathlib import Path

import msgspec

from swarm.model import JobId


class RunState(msgspec.Struct, frozen=True):
    """The state of a spider that has not finished."""

    job: JobId
    #: The secret of the request keys, which are public.
    salt: str
    #: The size before the first run of each file that the spider appends to.
    feed_sizes: dict[str, int]

    @classmethod
    def create(cls, path: Path, job: JobId, feeds: Iterable[str]) -> RunState:
        """Save and return the state of a new run."""
        state = cls(job, secrets.token_hex(16), {feed: _measure(Path(feed)) for feed in feeds})
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(mode=0o600)
        path.write_bytes(msgspec.json.encode(state))
        return state

    @classmethod
    def load(cls, path: Path) -> RunState | None:
        """Return the saved state, or None if there is none or its command was killed while writing it."""
        try:
            return msgspec.json.decode(path.read_bytes(), type=cls)
        except (FileNotFoundError, msgspec.DecodeError):
            return None

    @classmethod
    def read_job(cls, path: Path) -> JobId | None:
        """Return the job of the saved state, or None if there is none."""
        state = cls.load(path)
        return None if state is None else state.job

    def restore_feeds(self) -> list[tuple[Path, Path]]:
        """Remove the items that were appended to feeds, because the spider will yield them again.

        They are moved to a backup, in case another program wrote some of them.

        Returns:
            The paths of each changed feed and of its backup.
        """
        moved = []
        for name, size_bytes in self.feed_sizes.items():
            feed, backup = Path(name), Path(f"{name}.interrupted")
            if _measure(feed) > size_bytes:
                with feed.open("r+b") as source, backup.open("ab") as target:
                    source.seek(size_bytes)
                    shutil.copyfileobj(source, target)
                    target.flush()
                    source.truncate(size_bytes)
                moved.append((feed, backup))
        return moved


def _measure(path: Path) -> int:
    return path.stat().st_size if path.is_file() else 0
