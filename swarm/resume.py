"""Resume files, which let a repeated command or ``crawl()`` call find its unfinished job."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.errors import ApiError

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.wire import CrawlRules

__all__ = ["ResumeFile"]

#: Existing resume keys contain these rules even at their defaults. Never extend this list.
_ORIGINAL_RULES: Final = ("start", "scope", "include", "exclude", "depth", "max_pages", "since")


def rules_key(rules: CrawlRules) -> str:
    """Serialize crawl rules for a resume key that stays the same across releases.

    Newer rules count only when they differ from their defaults, so adding one does not orphan paused crawls.
    """
    defaults = type(rules)(start=rules.start)
    changed = {name for name in rules.__struct_fields__ if getattr(rules, name) != getattr(defaults, name)}
    names = [*_ORIGINAL_RULES, *sorted(changed.difference(_ORIGINAL_RULES))]
    arguments = ", ".join(f"{name}={getattr(rules, name)!r}" for name in names)
    return f"CrawlRules({arguments})"


class ResumeFile:
    """A file that holds a crawl's job ID until all its rows have been written."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @classmethod
    def of(cls, parts: Iterable[object], environment: Mapping[str, str]) -> ResumeFile:
        """Return the resume file for a key. The ``repr`` of each part must be stable across releases."""
        digest = hashlib.sha256(repr((environment.get("SWARM_URL"), *parts)).encode()).hexdigest()
        base = Path(environment.get("XDG_STATE_HOME") or "~/.local/state").expanduser()
        return cls(base / "swarm" / "crawls" / digest[:32])

    def job(self, client: Client) -> str | None:
        """Return the unfinished job, or None if this swarm has none for the key."""
        try:
            job = self.path.read_text().strip()
            client.job(job)
            return job
        except (FileNotFoundError, ApiError):
            return None

    def save(self, job: str) -> None:
        """Save the job ID."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.write_text(f"{job}\n")

    def delete(self) -> None:
        """Delete the file, so that the same command starts a new crawl."""
        self.path.unlink(missing_ok=True)
