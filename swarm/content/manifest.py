"""The manifest of a task's result. The result is identified by the CID of its manifest.

A manifest lists the task, the worker, the requester's ``meta`` and the outcome for each URL, with the CIDs of the
stored content. It is encoded as canonical JSON, so equal manifests have equal CIDs. It never contains cookies or other
secrets: ``UrlOutcome.headers`` is limited to ``STORED_HEADERS``, and raw response heads omit ``SECRET_HEADERS``.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from swarm.content.call_json import dump_json
from swarm.content.environment import EnvironmentReport
from swarm.errors import MalformedInput
from swarm.wire import (
    MAX_MANIFEST_BYTES,
    AddressText,
    CidText,
    Count,
    DetailText,
    Label,
    ReasonText,
    Response,
    Seconds,
    TaskIdText,
    Url,
    decode,
)

#: The response headers that are copied to ``UrlOutcome.headers``.
STORED_HEADERS: Final = frozenset(
    {"content-type", "content-language", "last-modified", "etag", "date", "location", "retry-after", "server"}
)
#: Response headers that are never stored.
SECRET_HEADERS: Final = frozenset({"set-cookie", "set-cookie2", "authentication-info", "proxy-authentication-info"})
#: The total for one URL's response heads, including redirects. A typical head has 1,000 characters.
MAX_HEADS_CHARS: Final = 8 * 1024
#: The limit of most file systems.
MAX_FILE_NAME_CHARS: Final = 255
#: The limit on what a function call printed.
MAX_OUTPUT_CHARS: Final = 8192
#: Enough for the largest transcript.
MAX_OUTPUT_BLOCKS: Final = 33
#: The label of workers that render pages.
RENDER_LABEL: Final = "render"
#: Per page. The browser summarises its warnings before they reach this number.
MAX_RENDER_WARNINGS: Final = 16
#: The ``_reason`` of a record that violates the schema. Its ``_detail`` lists the errors.
SCHEMA_VIOLATION: Final = "schema"
#: The column with the text of each field in which ``number:`` found digits but no certain value.
UNREADABLE_NUMBERS: Final = "_unreadable"


Change = Literal["new", "changed", "unchanged", "gone"]


class ContentRef(Response, frozen=True):
    """A reference to stored content: its root CID and its size before chunking."""

    cid: CidText
    size_bytes: Count


class Relayed(Response, frozen=True):
    """The location of some data that a call sends to its caller, even if it fails. At most one field is set."""

    inline: bytes = b""
    #: The large data of a call that has succeeded.
    content: ContentRef | None = None
    #: The parts of the large data of a call that has failed.
    blocks: Annotated[tuple[CidText, ...], Meta(max_length=MAX_OUTPUT_BLOCKS)] = ()
    #: The reason why the data was lost.
    problem: DetailText = ""


class RelayedOutput(Relayed, frozen=True):
    """The location of a call's compressed transcript (``swarm.content.transcripts``)."""

    #: Its changes to the shared files (``swarm.ipfs.file_archive``).
    changes: Relayed | None = None


class ResponseHead(Response, frozen=True):
    """A response's status line and headers as received, without ``SECRET_HEADERS``."""

    url: Url
    head: Annotated[str, Meta(max_length=MAX_HEADS_CHARS)]
    #: The request's method. Results stored by earlier releases do not record it.
    method: Annotated[str, Meta(pattern=r"\A[A-Z]{1,16}\Z")] = "GET"


class Rendering(Response, frozen=True):
    """The details of a rendered page, whose DOM is stored as the body of its outcome."""

    #: The body that the site sent.
    response: ContentRef
    #: A PNG image.
    screenshot: ContentRef | None = None
    #: The reasons why the DOM may be incomplete.
    warnings: Annotated[tuple[DetailText, ...], Meta(max_length=MAX_RENDER_WARNINGS)] = ()
    #: There was more to load when the job's limit on scrolls or clicks was reached.
    is_limited: bool = False


#: A look has the lowest hashes of this many words.
SAMPLE_WORDS: Final = 40
MAX_EXCERPT_CHARS: Final = 40
_Sample = Annotated[tuple[Count, ...], Meta(max_length=SAMPLE_WORDS)]


class Look(Response, frozen=True):
    """A summary of a page, by which the root compares workers. Its words exclude numbers, IDs and URLs."""

    #: Samples of the visible words, and of what the requester gets: the rows, or else the links or the page.
    words: _Sample = ()
    result: _Sample = ()
    #: The numbers of distinct words, and of fields with a value.
    size: Count = 0
    fields: Count = 0
    #: Digests of the words, and of the text with its numbers.
    words_digest: Count = 0
    text_digest: Count = 0
    #: The other site that the URL redirects to.
    redirect: Annotated[str, Meta(max_length=300)] = ""
    has_links: bool = False
    #: No notice could pass for the page, because it leads to a next page, detail pages or files.
    is_certain: bool = False
    excerpt: Annotated[str, Meta(max_length=MAX_EXCERPT_CHARS)] = ""


class UrlOutcome(Response, frozen=True):
    """The outcome for one URL. ``reason`` is None on success."""

    #: Empty if the task has no URLs.
    url: Annotated[str, Meta(max_length=4096)]
    final_url: Url | None = None
    status: Annotated[int, Meta(ge=100, le=599)] | None = None
    headers: Annotated[dict[str, str], Meta(max_length=16)] = {}
    body: ContentRef | None = None
    records: ContentRef | None = None
    record_count: Count | None = None
    #: A crawled page's links as JSON (see ``swarm.content.outlinks``).
    links: ContentRef | None = None
    #: The change since the previous crawl.
    change: Change | None = None
    #: The CIDs that were reused from a previous result instead of being fetched again.
    taken_over: Annotated[tuple[CidText, ...], Meta(max_length=16)] = ()
    #: The response heads of the redirect chain, in order. Empty in results stored by the first releases.
    answers: Annotated[tuple[ResponseHead, ...], Meta(max_length=100)] = ()
    reason: ReasonText | None = None
    detail: DetailText = ""
    took_s: Seconds = 0.0
    #: Only in results stored before 0.8.0: the page was not fetched, because of its ``lastmod`` in a sitemap.
    is_assumed: bool = False
    #: The complete response head, encrypted for the requester, if ``answers`` omits part of it (``exchange`` tasks).
    sealed_head: bytes = b""
    #: Set if a browser ran the page's scripts. ``body``, ``final_url`` and the content type then describe its DOM.
    rendering: Rendering | None = None
    #: The page's ``<base href>``, if its rows link to detail pages or files.
    base_url: Url | None = None
    #: The name that the site gave to a downloaded file, if the URL does not have it.
    file_name: Annotated[str, Meta(max_length=MAX_FILE_NAME_CHARS)] | None = None
    #: The purposes for which the site does not want this page to be used, such as ``ai-train``.
    opt_outs: Annotated[tuple[Label, ...], Meta(max_length=16)] = ()
    #: The files that a call returned, or any other content that a plugin stored. The worker fills this in.
    attachments: tuple[ContentRef, ...] = ()
    #: The first error that a JSON response reports beside its data, as GraphQL does.
    partial_error: DetailText = ""
    #: The number of things that were dropped or left unchecked, by code (see ``swarm.content.losses``).
    losses: Annotated[dict[Label, Count], Meta(max_length=16)] = {}
    #: What a call printed, if the worker's owner allows it to be sent.
    output: Annotated[str, Meta(max_length=MAX_OUTPUT_CHARS)] = ""
    #: Only stored results have this. A tuple in a call's return value was converted to a list.
    has_changed_tuples: bool = False
    #: Only stored results have this: the modules and packages that differ between a call's worker and its caller.
    differences: Annotated[tuple[DetailText, ...], Meta(max_length=16)] = ()
    #: The effects of a call that its worker undoes (``swarm.content.call_reports.Undone``).
    undone: Annotated[tuple[Label, ...], Meta(max_length=16)] = ()
    #: What sent code has met on its worker.
    environment: EnvironmentReport | None = None
    #: It replaces ``output`` for a call with ``relays_output``.
    relayed: RelayedOutput | None = None
    #: Whether an HTML document has its ``</html>``. None for any other response, and in results stored before 0.7.0.
    has_closing_tag: bool | None = None
    #: None for a file, a sitemap or a request other than GET, and in a swarm with one worker.
    look: Look | None = None

    def content_refs(self) -> tuple[ContentRef, ...]:
        """Return all content references, in order."""
        refs = [self.body, self.records, self.links]
        if self.rendering is not None:
            refs += (self.rendering.response, self.rendering.screenshot)
        if self.relayed is not None:
            refs += (part.content for part in (self.relayed, self.relayed.changes) if part is not None)
        return (*(ref for ref in refs if ref is not None), *self.attachments)

    @property
    def is_skipped(self) -> bool:
        """True for a start page that opts out of the job's purpose. It has only the site's sitemaps."""
        return bool(self.opt_outs) and self.status is None and self.records is None

    @property
    def is_sitemap_or_feed(self) -> bool:
        """True for a crawled XML document that has links but no rows."""
        content_type = self.headers.get("content-type", "").replace("xhtml+xml", "")
        has_only_links = self.body is not None and self.links is not None and not self.record_count
        return has_only_links and ("xml" in content_type or "gzip" in content_type)


class Manifest(Response, frozen=True, kw_only=True):
    """The result of one task."""

    v: Annotated[int, Meta(ge=1, le=1_000)] = 1
    task: TaskIdText
    worker: AddressText
    kind: str
    meta: dict[str, Any] = {}
    outcomes: Annotated[tuple[UrlOutcome, ...], Meta(max_length=100)] = ()
    versions: Annotated[dict[Label, Label], Meta(max_length=16)] = {}

    def content_refs(self) -> tuple[ContentRef, ...]:
        """Return all content references, in order and without duplicates."""
        return tuple(dict.fromkeys(ref for outcome in self.outcomes for ref in outcome.content_refs()))

    def new_content_refs(self) -> tuple[ContentRef, ...]:
        """Return the content references that were not reused from a previous result."""
        reused = {cid for outcome in self.outcomes for cid in outcome.taken_over}
        return tuple(ref for ref in self.content_refs() if ref.cid not in reused)

    @property
    def change(self) -> Change | None:
        """The page's change since the previous crawl, or None if there was no comparison."""
        return next((outcome.change for outcome in self.outcomes if outcome.change is not None), None)

    @property
    def is_payable(self) -> bool:
        """False if the page was skipped, or is unchanged or gone without new content. Such results are not paid."""
        if self.outcomes and all(outcome.is_skipped for outcome in self.outcomes):
            return False
        return bool(self.new_content_refs()) or self.change not in ("unchanged", "gone")


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest canonically: sorted keys, no whitespace, defaults omitted.

    Raises:
        MalformedInput: It exceeds ``MAX_MANIFEST_BYTES`` or cannot be serialized, for example due to deep nesting.
    """
    try:
        body = dump_json(msgspec.to_builtins(manifest), sort_keys=True)
    except (TypeError, ValueError, RecursionError) as exc:
        raise MalformedInput(f"cannot serialize the manifest: {exc}") from exc
    if len(body) > MAX_MANIFEST_BYTES:
        raise MalformedInput(f"a manifest of {len(body)} bytes exceeds the limit of {MAX_MANIFEST_BYTES}")
    return body


def decode_manifest(body: bytes) -> Manifest:
    """Parse an untrusted manifest.

    Raises:
        MalformedInput: It is invalid or too large.
    """
    return decode(body, Manifest, max_bytes=MAX_MANIFEST_BYTES)
