"""The manifest: what a task's result *is*. Canonical JSON; its CID is the result.

A manifest names the task, the worker, the requester's ``meta``, and for each URL its outcome with the CIDs of what
was stored. Two implementations that build the same manifest get the same bytes, so the same CID. Cookies and secrets
never enter it: ``UrlOutcome.headers`` holds only what ``KEPT_HEADERS`` names, ``SiteAnswer.head`` nothing of
``SECRET_HEADERS``.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal, get_args

import msgspec
import orjson
from msgspec import Meta

from swarm.errors import MalformedInput
from swarm.wire import (
    MAX_MANIFEST_BYTES,
    AddressText,
    Answer,
    CidText,
    Count,
    Label,
    ReasonText,
    Seconds,
    Sentence,
    TaskIdText,
    Url,
    decode,
)

#: Response headers that a result has by name. Set-Cookie and its kin never are kept.
KEPT_HEADERS: Final = frozenset(
    {"content-type", "content-language", "last-modified", "etag", "date", "location", "retry-after", "server"}
)
#: Response headers that no result has, in any form.
SECRET_HEADERS: Final = frozenset({"set-cookie", "set-cookie2", "authentication-info", "proxy-authentication-info"})
#: What the heads of one URL's answers may come to, redirects included; most sites send 1,000 characters.
MAX_HEADS_CHARS: Final = 8 * 1024


Change = Literal["new", "changed", "unchanged", "gone"]
_CHANGES: Final = (None, *get_args(Change))


class ContentRef(Answer, frozen=True):
    """A stored content: the CID of its root block, and its length before chunking, bytes."""

    cid: CidText
    size_bytes: Count


class SiteAnswer(Answer, frozen=True):
    """The head of an answer as the site sent it: the status line, then a line a header, less ``SECRET_HEADERS``."""

    url: Url
    head: Annotated[str, Meta(max_length=MAX_HEADS_CHARS)]


class UrlOutcome(Answer, frozen=True):
    """What became of one URL: ``reason`` is None where it gave data."""

    url: Url
    final_url: Url | None = None
    status: Annotated[int, Meta(ge=100, le=599)] | None = None
    headers: Annotated[dict[str, str], Meta(max_length=16)] = {}
    body: ContentRef | None = None
    records: ContentRef | None = None
    record_count: Count | None = None
    #: Of a crawl's page: ``swarm.extract.links.Found`` as JSON.
    links: ContentRef | None = None
    #: Since an earlier crawl.
    change: Change | None = None
    #: Those of its contents that an earlier result brought: they weren't fetched again.
    taken_over: Annotated[tuple[CidText, ...], Meta(max_length=16)] = ()
    #: From the first redirect to the page; empty in results of earlier versions.
    answers: Annotated[tuple[SiteAnswer, ...], Meta(max_length=100)] = ()
    reason: ReasonText | None = None
    detail: Sentence = ""
    took_s: Seconds = 0.0
    #: The page was not fetched. It is assumed to be unchanged because of its ``lastmod`` in a sitemap.
    is_assumed: bool = False

    def __post_init__(self) -> None:
        """Accept the first release's positional order, too: ``..., record_count, reason, detail, took_s``.

        The second release put other fields in these three positions. Their types tell the two orders apart.
        """
        reason: object = self.links
        took_s: object = self.taken_over
        if isinstance(reason, str) or self.change not in _CHANGES or isinstance(took_s, (int, float)):
            for source, target, default in (
                ("links", "reason", None),
                ("change", "detail", None),
                ("taken_over", "took_s", ()),
            ):
                if (value := getattr(self, source)) != default:
                    msgspec.structs.force_setattr(self, target, value)
                    msgspec.structs.force_setattr(self, source, default)


class Manifest(Answer, frozen=True, kw_only=True):
    """The result of one task."""

    v: Annotated[int, Meta(ge=1, le=1_000)] = 1
    task: TaskIdText
    worker: AddressText
    kind: str
    meta: dict[str, Any] = {}
    outcomes: Annotated[tuple[UrlOutcome, ...], Meta(max_length=100)] = ()
    versions: Annotated[dict[Label, Label], Meta(max_length=16)] = {}

    def named(self) -> tuple[ContentRef, ...]:
        """All contents that the manifest names, in order, without repeats."""
        refs = [
            ref
            for outcome in self.outcomes
            for ref in (outcome.body, outcome.records, outcome.links)
            if ref is not None
        ]
        return tuple(dict.fromkeys(refs))

    def brought(self) -> tuple[ContentRef, ...]:
        """Those of them that came with this result."""
        known = {cid for outcome in self.outcomes for cid in outcome.taken_over}
        return tuple(ref for ref in self.named() if ref.cid not in known)

    @property
    def change(self) -> Change | None:
        """What has become of a page since an earlier crawl; None where it is compared with none."""
        return next((outcome.change for outcome in self.outcomes if outcome.change is not None), None)

    @property
    def has_news(self) -> bool:
        """Whether there was anything to fetch: what is as an earlier crawl left it, or is gone, is paid to nobody."""
        return bool(self.brought()) or self.change not in ("unchanged", "gone")


def encode_manifest(manifest: Manifest) -> bytes:
    """The canonical bytes: sorted keys, no spaces, defaults left out.

    Raises:
        MalformedInput: it is longer than ``MAX_MANIFEST_BYTES``, or holds what JSON can't (nested too deeply, say).
    """
    try:
        body = orjson.dumps(msgspec.to_builtins(manifest), option=orjson.OPT_SORT_KEYS)
    except (orjson.JSONEncodeError, RecursionError) as fault:
        raise MalformedInput(f"a manifest that can't be written: {fault}") from fault
    if len(body) > MAX_MANIFEST_BYTES:
        raise MalformedInput(f"a manifest of {len(body)} bytes where at most {MAX_MANIFEST_BYTES} are taken")
    return body


def decode_manifest(body: bytes) -> Manifest:
    """Parse a manifest that a worker made.

    Raises:
        MalformedInput: it isn't one, or is too long.
    """
    return decode(body, Manifest, max_bytes=MAX_MANIFEST_BYTES)
