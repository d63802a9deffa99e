"""The task list and the signed summary of a job archive. No I/O.

The summary contains a digest of the task list. Each task names its worker, its finish time and its manifest's CID, and
each manifest names the CIDs of its pages and records. One signature therefore covers them all.

Fields are copied into an archive one by one, so that a new field of a job or task is never published by accident.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from swarm.content.login import ANONYMOUS
from swarm.model import MAX_TIMESTAMP
from swarm.protocol.signing import peer_id_from_seed, sign, verify
from swarm.stored_text import PROXY_FAILURE, names_proxy
from swarm.wire import (
    REQUEST_DIGEST_KEY,
    Count,
    CrawlView,
    JobView,
    Response,
    ResultView,
    Signature,
    TaskView,
    encode,
)

FORMAT_VERSION: Final = 1
#: The digest of an empty task list.
NO_TASKS: Final = bytes(32)
#: A domain separation prefix, so that the signature cannot be reused for another purpose.
_SUMMARY_CONTEXT: Final = b"task-swarm job summary\0"


class ArchivedSpec(Response, frozen=True):
    """The spec keys that readers of results need. Others may hold parts of a request, such as its form parameters."""

    extract_from: tuple[str, ...] = ()
    render: str | bool | None = None


class ArchivedTask(ResultView, frozen=True):
    """A finished task as an archive lists it."""

    task: Annotated[str, Meta(pattern=r"^[0-9a-f-]{36}$(?!\n)")]
    status: Literal["completed", "failed", "cancelled"]
    finished_at: Annotated[float, Meta(ge=0, le=MAX_TIMESTAMP)] | None = None
    position: Count = 0
    #: The address of the worker whose result was accepted.
    worker: str | None = None
    spec: ArchivedSpec = ArchivedSpec()
    #: The task sent cookies, a login or a header that may authenticate it, or it required a worker's profile.
    has_credentials: bool = False


class JobSummary(Response, frozen=True, kw_only=True):
    """A finished job, and the digest of its task list in hexadecimal. It has no export time, so it is reproducible."""

    v: int
    job: JobView
    tasks_digest: str


class SignedSummary(Response, frozen=True):
    """An encoded ``JobSummary``, with the swarm key's signature. Some archives of earlier releases have none."""

    data: msgspec.Raw
    signature: Signature | None = None


class ArchivePage(Response, frozen=True):
    """A page of a job's task list. The last page has ``summary`` instead of ``next``.

    The summary's digest covers the exact bytes of each task.
    """

    tasks: tuple[msgspec.Raw, ...]
    next: str | None = None
    summary: SignedSummary | None = None


def describe_task(view: TaskView) -> ArchivedTask:
    """Return the fields of a finished task that belong in an archive."""
    fields: dict[str, Any] = {name: getattr(view, name, None) for name in ResultView.__struct_fields__}
    fields["task"] = view.id
    fields["reporter"] = view.worker
    if names_proxy(view.detail or ""):
        fields["detail"] = PROXY_FAILURE
    return ArchivedTask(
        **fields,
        worker=view.assignee,
        spec=_select_spec(view.spec),
        has_credentials=uses_credentials(view),
    )


def uses_credentials(view: TaskView) -> bool:
    """Return whether a task sends cookies, a login or a header that may authenticate it, or requires a profile."""
    digest = view.spec.get(REQUEST_DIGEST_KEY, ANONYMOUS)
    return not str(digest).endswith(ANONYMOUS) or view.requires.profile is not None


def _select_spec(spec: dict[str, Any]) -> ArchivedSpec:
    try:
        return msgspec.convert(spec, ArchivedSpec)
    except msgspec.ValidationError:  # a plugin uses the same keys for something else
        return ArchivedSpec()


def extend_digest(digest: bytes, tasks: Iterable[bytes]) -> bytes:
    """Add encoded tasks to the digest of a list. The result does not depend on how the list is divided into pages."""
    for task in tasks:
        digest = hashlib.sha256(digest + task).digest()
    return digest


def summarize_job(view: JobView, tasks_digest: bytes) -> SignedSummary:
    """Return a job's unsigned summary, without its owner and without values that change after it has finished."""
    job = JobView(
        id=view.id,
        owner="",
        created_at=view.created_at,
        total=view.total,
        counts=dict(sorted(view.counts.items())),
        done=view.done,
        name=view.name,
        crawl=view.crawl and CrawlView(view.crawl.rules, dict(sorted(view.crawl.left_out.items()))),
        warnings=view.warnings,
        acceptance=view.acceptance,
        repairs=view.repairs,
        trusted_only=view.trusted_only,
        abandoned_at=view.abandoned_at,
    )
    return SignedSummary(msgspec.Raw(encode(JobSummary(v=FORMAT_VERSION, job=job, tasks_digest=tasks_digest.hex()))))


def sign_summary(seed: bytes, summary: SignedSummary) -> SignedSummary:
    """Sign a summary with the 32-byte seed of the swarm key."""
    value = sign(seed, _SUMMARY_CONTEXT + bytes(summary.data))
    return SignedSummary(summary.data, Signature(key=peer_id_from_seed(seed), value=value))


def is_forged(summary: SignedSummary) -> bool:
    """Return whether a summary has a signature that does not match it. The caller decides whether to trust the key."""
    signature = summary.signature
    return signature is not None and not verify(signature.key, _SUMMARY_CONTEXT + bytes(summary.data), signature.value)
