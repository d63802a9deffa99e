"""The journal's record type."""

from __future__ import annotations

import enum

import attrs

from swarm.ipfs.frames import CompressedBlock
from swarm.model import JobId, TaskId
from swarm.protocol.poll import Done, Failed

#: A task ID and a fence.
Key = tuple[TaskId, int]


class State(enum.StrEnum):
    """The progress of an outcome."""

    #: Its blocks have not been uploaded yet.
    STORED = "stored"
    #: Ready to be reported, or awaiting the root's response.
    READY = "ready"
    #: Its lease has ended. It is retained in case the task is granted again.
    KEPT = "kept"


@attrs.frozen(kw_only=True)
class JournalRecord:
    """An outcome in the journal.

    Args:
        manifest: the canonical encoding of the manifest, or None for a failure.
        report: the report for the root. Older releases left it None until the upload had finished.
        ran_s: the execution time.
        size_bytes: the total size of the manifest and its content.
        written_at: a Unix timestamp.
        blocks: the content that is saved with the record. Any other content is in the block store.
        job: the job of a task without URLs. It is not saved.
        is_public: peers may fetch the result. It is not saved, so a result from before a restart stays private.
    """

    task: TaskId
    fence: int
    state: State
    manifest: bytes | None = None
    report: Done | Failed | None = None
    ran_s: float = 0.0
    size_bytes: int = 0
    written_at: float = 0.0
    blocks: tuple[CompressedBlock, ...] = ()
    job: JobId | None = attrs.field(default=None, eq=False)
    is_public: bool = attrs.field(default=False, eq=False)

    @property
    def frame_bytes(self) -> int:
        """The compressed size of ``blocks``."""
        return sum(len(block.frame) for block in self.blocks)

    @property
    def is_self_contained(self) -> bool:
        """True if none of the content is in the block store."""
        return self.size_bytes == len(self.manifest or b"") + sum(block.size_bytes for block in self.blocks)

    @property
    def key(self) -> Key:
        """The primary key. A task can have results from several leases."""
        return self.task, self.fence
