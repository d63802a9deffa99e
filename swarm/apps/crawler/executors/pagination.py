"""Finding the next page of an explicit pagination, or the reason that there is none."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Container, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, urlsplit

import attrs
import orjson
from msgspec.structs import replace

from swarm.apps.crawler.executors.counting import count_items, is_estimate, is_surely_misaligned, skips_rows
from swarm.apps.crawler.executors.each_url import has_closing_tag
from swarm.apps.crawler.executors.end_probe import EndCheck, EndProbe
from swarm.apps.crawler.executors.next_request import BAD_NEXT, build_next_step, is_cursor
from swarm.apps.crawler.extract.claims import (
    MAX_HINT_BYTES,
    MAX_NOTICE_CHARS,
    OUT_OF_RANGE,
    Claims,
    read_claims,
    read_json_claims,
    read_link_header,
)
from swarm.apps.crawler.extract.fields import JSON, selector_of, source_of
from swarm.apps.crawler.extract.pagers import counts_up, leads_forward, lies_between
from swarm.apps.crawler.extract.pagination import read_bare_path, read_json_path, translate_header
from swarm.apps.crawler.extract.wording import says_empty, says_error
from swarm.apps.crawler.links.endings import describe_progress, judge_end
from swarm.apps.crawler.links.skips import HEURISTIC_SKIPS, Skip
from swarm.apps.crawler.parsing.parser import Parsed, Parser
from swarm.apps.crawler.web.parameters import read_body
from swarm.content.losses import LossCode, LossLog
from swarm.content.outlinks import Outlinks
from swarm.content.steps import MAX_KEYS, MAX_SAMPLE_ROWS, Progress, Sample, Step, read_increment, resolve_link
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, TaskFailed
from swarm.system.text import shell

#: Failure reason: a page has no rows, and is an error message instead of an empty list.
ERROR_PAGE: Final = "error_page"
#: Failure reason: a page lacks the closing tag that the previous page has.
TRUNCATED_HTML: Final = "truncated_html"
#: A site that links to ever more pages is left after this many empty ones that look alike.
_MAX_EMPTY_PAGES: Final = 3
_NEXT: Final = "next"
_MATCHES: Final = "all matches"
#: The usual parameters for a position in a list, and their values on its first page.
_POSITION: Final = re.compile(r"_?(p|pg|paged?|offset|start|skip|from|cursor|after|next)|page\W?(number|offset)\W?")
_START_VALUES: Final = (None, "", "*", "0", "1", 0, 1)


@attrs.frozen(kw_only=True)
class Pagination:
    """One page of a pagination, and the job's options for it.

    Args:
        page: The step that led to the page. The first page has one without progress.
        is_first: The page is a start URL.
        link: The ``next`` option.
        params: The ``next_param`` option.
        body: The first page's request body.
        each: The selector of the rows.
        fields: The selectors of the fields.
        keeps_routes: Links keep their hash routes.
        ignores_total: The ``ignore_total`` option.
        losses: Receives what had to be assumed about the end.
    """

    page: Step
    is_first: bool
    link: str | None
    params: Mapping[str, str]
    body: bytes
    each: str | None
    fields: Mapping[str, str]
    keeps_routes: bool
    ignores_total: bool = False
    losses: LossLog = attrs.field(factory=LossLog)

    @property
    def before(self) -> Progress:
        """The state before this page."""
        return self.page.progress or Progress(pages=0 if self.is_first else 1)

    @property
    def may_be_past_end(self) -> bool:
        """True if nothing said that this page exists, so that the site may reject the request."""
        is_counted = not list_cursors(self.link, self.params)
        is_guess = not self.page.is_expected and (is_counted or bool(self.link and self.page.is_probe))
        return not self.is_first and (is_guess or self.before.is_complete)

    async def is_past_end(self, capture: Capture, probe: EndProbe) -> bool:
        """Return whether a response rejects the page because the list has ended. Raise ``TaskFailed`` for a block."""
        if not (self.may_be_past_end and capture.status in OUT_OF_RANGE):
            return False
        if self.before.is_complete:
            return True
        if capture.status == HTTPStatus.BAD_REQUEST:  # some rate limits use it too
            await self._prepare_check(capture, probe).serves_previous_page("HTTP 400")
        is_notice = len(capture.body) <= MAX_NOTICE_CHARS
        return not (is_notice and says_error(capture.body.decode(errors="replace"), expects_end=True))

    def _prepare_check(self, capture: Capture, probe: EndProbe) -> EndCheck:
        counters = {} if list_cursors(self.link, self.params) else self.params
        return EndCheck(self.page, self.before, self.body, counters, probe, capture)

    def report_rejection(self, capture: Capture) -> Outlinks:
        """Report that the site rejected a page that may be past the end."""
        problem = self._judge_end(self.before, Skip.PAST_LAST_PAGE)
        return Outlinks(problems={capture.url: problem} if problem else {}, progress=self.page.progress)

    async def report(self, capture: Capture, parsed: Parsed, parser: Parser, probe: EndProbe) -> Outlinks:
        """Report the next page, or else any doubt that this is the last one.

        Raises:
            TaskFailed: The response is an error message or is cut off, or the next request cannot be built.
        """
        headers = read_headers(capture)
        cursors = await self._read_cursors(capture, headers, parser)
        matches = [*dict.fromkeys(filter(None, cursors.pop(_MATCHES, ())))]
        claims = await parser.run(
            read_claims,
            [capture],
            headers=headers,
            path=read_json_path(self._row_selector) or read_bare_path(self.each or ""),
            is_first=self.is_first,
            earlier_pages=0 if self.page.is_probe else self.before.pages,
            each=self.each,
            matches=matches,
            has_rows=bool(parsed.found),
            ignores_total=self.ignores_total,
        )
        rows = parsed.records.splitlines() if parsed.found else []
        if not (rows or self.before.is_complete):
            await self._check_empty_page(capture, claims, probe)
        is_closed = self._check_closing_tag(capture, claims, has_rows=bool(rows))
        progress = replace(self._advance(claims, rows), is_closed=is_closed)
        progress = self._drop_estimate(progress, claims)
        if matches:
            cursors[_NEXT] = self._choose_link(matches, claims.hidden_links, capture.final_url)
            progress = replace(progress, passed_links=_hash_texts(sorted({*claims.hidden_links} - {cursors[_NEXT]})))
        following = self._find_next(capture, claims, cursors, parsed) if rows or not progress.is_complete else None
        problem = self._check_rows(claims, rows)
        if isinstance(following, Step) and _is_endless(progress, capture.final_url, following.url):
            following = None if progress.looks_finished else Skip.EMPTY_PAGE
        if isinstance(following, Step):
            if self._confirms_increment(claims, following):
                progress = replace(progress, page_size=max(progress.page_size, self._increment))
            following = replace(following, is_misaligned=is_surely_misaligned(progress, self._increment))
            problem = problem or self._find_gap(capture, claims, following, has_rows=bool(rows))
        else:
            problem = problem or self._judge_end(progress, following)
        problems: dict[str, str] = {capture.url: problem} if problem else {}
        if rows and is_closed and self.before.is_closed is False and self.before.pages == 1:
            problems[self.page.origin] = Skip.CUT_PAGE
        return Outlinks(
            rows=self._identify(progress.latest, claims) if rows else "",
            steps=(following,) if isinstance(following, Step) else (),
            problems=problems,
            progress=progress,
        )

    def _judge_end(self, progress: Progress, cause: Skip | None) -> Skip | None:
        problem = judge_end(progress, cause)
        if progress.looks_capped and problem not in HEURISTIC_SKIPS:
            self.losses.add(LossCode.CAPPED_LIST)
        return problem

    def _choose_link(self, matches: list[str], hidden: list[str], page_url: str) -> str:
        """Return the first visible link, or else a hidden one that the previous page did not pass over."""
        passed = [link for link in hidden if _hash(link.encode(), 4) in self.before.passed_links]
        usable = [link for link in matches if link not in passed]
        onward = [link for link in usable if resolve_link(link, page_url) not in (None, page_url)]
        if hidden and onward:
            usable = sorted(onward, key=lambda link: link in hidden)
        link = next(iter(usable), "")
        is_uncertain = len(onward) > 1 or (self.is_first and link in hidden)
        if is_uncertain and link in onward and not leads_forward(page_url, link, is_first=self.is_first):
            self.losses.add(LossCode.AMBIGUOUS_NEXT)
        return link

    @property
    def _row_selector(self) -> str:
        return self.each or next(iter(self.fields.values()), "")

    @property
    def _increment(self) -> int:
        """The increment of an offset, or 0. An increment of 1 counts pages, not rows."""
        increments = set(map(read_increment, self.params.values())) - {1}
        return min(filter(None, increments), default=0) if self.each else 0

    def _confirms_increment(self, claims: Claims, following: Step) -> bool:
        """Return whether the site links to the next offset, or declares the increment as its page size."""
        # An API that caps its pages may still echo the requested size.
        is_declared = claims.page_size == self._increment and 2 * (claims.items or 0) > self._increment
        return is_declared or self._is_linked(following, claims.next_queries)

    def _is_linked(self, step: Step, queries: list[str]) -> bool:
        counters = {pair for pair in parse_qsl(step.url.partition("?")[2]) if pair[0] in self.params}
        return bool(counters) and any(counters <= set(parse_qsl(query)) for query in queries)

    def _check_closing_tag(self, capture: Capture, claims: Claims, *, has_rows: bool) -> bool | None:
        """Return whether a document has its closing tag. Raise ``TaskFailed`` if only the previous one has it."""
        is_closed = None if claims.is_json else has_closing_tag(capture)
        may_be_end = not has_rows and (self.may_be_past_end or self.before.looks_finished or says_empty(claims.notice))
        if self.before.is_closed and is_closed is False and not may_be_end:
            detail = f"{capture.final_url[:200]} is cut off: it lacks the </html> that the previous page has"
            raise TaskFailed(TRUNCATED_HTML, detail, retryable=True)
        return is_closed

    def _check_rows(self, claims: Claims, rows: list[bytes]) -> Skip | None:
        """Return what is wrong with the rows of this page."""
        if rows and claims.is_partial:
            return Skip.PARTIAL_PAGE
        # If the increment is too small, the previous page's last row has moved up by that much.
        latest = self.before.latest
        index = latest.size - self._increment - 1
        if self._increment and 0 <= index < len(rows) and _hash(rows[index], 4) == latest.last_row:
            return Skip.WRONG_INCREMENT if len(set(rows)) == len(rows) > 1 else None
        return None

    def _find_error(self, claims: Claims) -> str:
        """Return the text of a page without rows, if it reports a failure or is unlike the list's other pages."""
        before = self.before
        if claims.error:
            return "" if claims.is_refusal and says_empty(claims.notice) else claims.error
        frame = set(_hash_texts(claims.frame))
        if before.frame is None:
            is_foreign = claims.is_notice
        elif claims.is_json:
            is_foreign = not frame.issubset(before.frame)
        else:
            is_foreign = bool(before.frame) and frame.isdisjoint(before.frame)
        return claims.summary if is_foreign and not says_empty(claims.notice) else ""

    def _may_be_empty_list(self, claims: Claims) -> bool:
        """Return whether a page without rows needs neither links nor the format of the other pages."""
        needs_json = source_of(self._row_selector) == JSON
        return claims.is_json or says_empty(claims.notice) or (self.before.looks_finished and not needs_json)

    async def _check_notice(self, capture: Capture, claims: Claims, probe: EndProbe) -> str:
        """Return the text of a page without rows, unless that is how the site ends its list."""
        if says_error(claims.notice, expects_end=self.before.looks_finished):
            claims.error = claims.error or claims.notice
            claims.is_refusal = False
        error = self._find_error(claims)
        if self.is_first:
            return error
        check = self._prepare_check(capture, probe)
        if not error:
            is_wordy = claims.has_message or not claims.is_json
            return "a page without rows amid the list" if is_wordy and await check.is_interruption() else ""
        assumption = await check.judge_notice(claims, error)
        if assumption is None:
            return error
        self.losses.add(assumption)
        claims.is_final_notice = True
        return ""

    async def _check_empty_page(self, capture: Capture, claims: Claims, probe: EndProbe) -> None:
        """Raise ``TaskFailed`` unless a page without rows is a well-formed empty list, or the notice of its end."""
        needs_json, is_retryable = source_of(self._row_selector) == JSON, True
        is_blank = capture.body.strip() in (b"", b"null", b"false", b"0")
        if is_blank:
            return
        if error := await self._check_notice(capture, claims, probe):
            problem = f"an error: {error}"
        elif claims.is_json and not needs_json and self.is_first:
            advice = "select HTML in it with --each 'json:KEY css:SELECTOR'"
            if claims.items is not None:
                advice = f"use --each json:{self.each}"
            problem, is_retryable = f"JSON; {advice}", False
        elif self._may_be_empty_list(claims):
            return
        elif needs_json:
            problem = f"{'HTML' if capture.body.lstrip().startswith(b'<') else 'text'} instead of JSON"
        elif self.page.is_expected and not claims.has_links:
            problem = "neither rows nor links, although the previous page links to it"
        else:
            return
        done = f" after {done}" if (done := describe_progress(self.before)) else ""
        raise TaskFailed(ERROR_PAGE, f"{capture.final_url[:200]}{done} returned {problem}", retryable=is_retryable)

    def _drop_estimate(self, progress: Progress, claims: Claims) -> Progress:
        if not is_estimate(progress, claims):
            return progress
        self.losses.add(LossCode.ESTIMATED_TOTAL)
        return replace(progress, total=None)

    def _advance(self, claims: Claims, rows: list[bytes]) -> Progress:
        """Return the state after this page."""
        before = self.before
        size = claims.items
        if size is None and self.each:
            size = len(rows)
        is_late = claims.has_previous or any(printed.first > 1 and printed.size == size for printed in claims.ranges)
        if self.is_first and not (is_late or self._starts_late()):
            before = Progress(rows=0, count_above=claims.count_above)
        if not rows:
            return _add_empty_page(before, claims)
        digests = tuple(_hash(row, 4) for row in rows[:MAX_SAMPLE_ROWS])
        digest = _hash(b"\n".join(rows) + b"\n", 16)
        sample = Sample(digest=digest, size=len(rows), rows=digests, last_row=_hash(rows[-1], 4))
        # An API is more likely to ignore an unknown parameter than to repeat its only page.
        is_whole = size is not None and claims.total == size and not claims.announces_more
        is_plain = not (claims.announces_more or (not self.link if claims.is_json else claims.has_pager))
        counted = count_items(before, claims, size, is_probe=self.page.is_probe)
        return replace(
            counted,
            pages=before.pages + 1,
            frame=_hash_texts(claims.frame),
            page_size=max(before.page_size, size or 0),
            is_uneven=before.is_uneven or before.latest.size != before.first.size,
            skips_rows=skips_rows(before, self._increment) and sample.size <= before.first.size,
            empty_pages=0,
            has_more=claims.has_more,
            may_be_only_page=is_whole or is_plain,
            keys=_hash_texts(claims.keys),
            first=before.first if before.pages else sample,
            latest=sample,
            latest_url=self.page.url,
        )

    def _starts_late(self) -> bool:
        """Return whether the first request names a position after the start of the list."""
        with contextlib.suppress(MalformedInput):
            if any(read_body(self.body, name) not in _START_VALUES for name in self.params):
                return True
        return _names_late_position(self.page.url, self.params)

    def _identify(self, sample: Sample, claims: Claims) -> str:
        """Return the digest of this page's rows, or of the page that it repeats except for a few."""
        first, latest = self.before.first, self.before.latest
        is_guess = self.page.is_repeat or not (self.page.is_expected or list_cursors(self.link, self.params))
        if is_guess and first.size and not (claims.has_more or self.before.is_short):
            if _repeats_last_row(sample, latest):
                return latest.digest
            for earlier, other in ((latest, first), (first, latest)):
                if _is_near_copy(sample, earlier, other):
                    return earlier.digest
        return sample.digest

    async def _read_cursors(self, capture: Capture, headers: Mapping[str, str], parser: Parser) -> dict[str, Any]:
        selectors = list_cursors(self.link, self.params)
        in_headers = {name: query for name, text in selectors.items() if (query := translate_header(text))}
        in_body = {name: text for name, text in selectors.items() if name not in in_headers}
        if self.link and in_headers.get(_NEXT) == 'json:"link"':
            return {_NEXT: read_link_header(headers.get("link", "")).get("next")}
        if _NEXT in in_body and self.link and selector_of(self.link) == self.link and not source_of(self.link):
            in_body[_MATCHES] = f"{self.link} all:"
        head = attrs.evolve(capture, body=orjson.dumps(headers), charset="utf-8", headers={})
        values: dict[str, Any] = {}
        for page, queries in ((capture, in_body), (head, in_headers)):
            values |= orjson.loads((await parser.extract(page, queries)).records) if queries else {}
        return {name: values[name] for name in (*selectors, _MATCHES) if name in values}

    def _find_next(
        self, capture: Capture, claims: Claims, cursors: Mapping[str, Any], parsed: Parsed
    ) -> Step | Skip | None:
        """Return the next page or, if there is none, what that suggests."""
        if not (any(map(is_cursor, cursors.values())) if cursors else parsed.found):
            has_rows = bool(parsed.found) or (bool(cursors) and _is_filtered_out(parsed, claims))
            return self._explain_last_page(claims, has_cursors=bool(cursors), has_rows=has_rows)
        if self.link:
            return self._follow_link(cursors[_NEXT], capture, claims)
        self._check_cursors(cursors, capture.final_url)
        step = build_next_step(self.page, self.body, self.params, cursors)
        # A pager also links to the first page's own number.
        is_linked = self._is_linked(step, claims.next_queries if step.is_probe else claims.queries)
        lacks_cursor = not all(map(is_cursor, cursors.values())) and not (self.is_first and claims.has_pager)
        return replace(
            step,
            is_expected=claims.announces_more or (is_linked and claims.has_more is None),
            is_probe=(step.is_probe and not is_linked) or lacks_cursor,
        )

    def _check_cursors(self, cursors: Mapping[str, Any], url: str) -> None:
        """Raise ``TaskFailed`` if the value for a parameter is the whole URL of the next page."""
        for name, value in cursors.items():
            target = resolve_link(value, url) if "?" in str(value) else None
            if target and urlsplit(target).path == urlsplit(url).path:
                detail = f"the value for {name} is a URL; use --next {shell.quote(self.params[name])}, not --next-param"
                raise TaskFailed(BAD_NEXT, detail, retryable=False)

    def _find_gap(self, capture: Capture, claims: Claims, following: Step, *, has_rows: bool) -> Skip | None:
        """Return why rows may be missing although the pagination continues."""
        if any(lies_between(capture.final_url, url, following.url) for url in claims.later_urls):
            return Skip.SKIPPED_PAGE
        # An API with a cursor may filter out all rows of a page, and a calendar has empty days.
        if has_rows or claims.is_json or not self.page.is_expected or self.before.has_short_page:
            return None
        return Skip.BLANK_PAGE if leads_forward(capture.final_url, following.url, is_first=False) else None

    def _follow_link(self, link: Any, capture: Capture, claims: Claims) -> Step | Skip | None:
        url = resolve_link(link, capture.final_url, keep_route=self.keeps_routes)
        is_disabled = link in claims.disabled_links
        is_script = str(link).lower().startswith("javascript:") or (url == capture.final_url and claims.has_script_link)
        if claims.later_urls and (url == capture.final_url or (url is None and (is_disabled or is_script))):
            return Skip.PAGINATED
        if url is None and (is_disabled or (is_script and not self.is_first)):  # the placeholder on a last page
            return Skip.PAGINATED if claims.announces_more else None
        if url is None or (is_script and self.is_first):
            return Skip.BAD_NEXT_LINK
        url = self.page.url if url == capture.final_url else url
        is_expected = url != self.page.url and not is_disabled
        return Step(role="next", url=url, origin=self.page.origin, is_expected=is_expected, is_probe=is_disabled)

    def _explain_last_page(self, claims: Claims, *, has_cursors: bool, has_rows: bool) -> Skip | None:
        if has_rows and claims.announces_more:
            return Skip.PAGINATED
        if self.is_first:
            return None if not has_cursors else Skip.NO_NEXT_PAGE if claims.has_pager else Skip.ONLY_PAGE
        if has_rows:
            return Skip.PAGINATED if claims.later_urls else None
        if (claims.is_final_notice or self.before.looks_finished) and not (claims.has_more or claims.items):
            return None
        return self._explain_empty_page(claims)

    def _explain_empty_page(self, claims: Claims) -> Skip | None:
        # Some sites name a next page on every page, so that proves nothing after a short one.
        names_next = (claims.links_next or claims.later_urls) and claims.has_more is None
        if names_next and self.page.is_expected and not self.before.has_short_page:
            return Skip.EMPTY_PAGE
        if not (claims.is_json or says_empty(claims.notice)):
            return None if self.may_be_past_end else Skip.EMPTY_PAGE
        has_more = self.before.has_more if claims.has_more is None else claims.has_more
        return Skip.EMPTY_PAGE if has_more or claims.items or self._is_malformed(claims) else None

    def _is_malformed(self, claims: Claims) -> bool:
        # Some APIs omit an empty list, but the rest of the response is then as on the previous page.
        has_new_keys = bool(self.before.keys) and not set(_hash_texts(claims.keys)) <= set(self.before.keys)
        lacks_linked_list = claims.omits_list and bool(self.link) and self.page.is_expected
        return claims.items is None and (has_new_keys or lacks_linked_list) and not says_empty(claims.notice)


def list_cursors(link: str | None, params: Mapping[str, str]) -> dict[str, str]:
    """Return the selectors that lead to the next page, given the options ``next`` and ``next_param``."""
    return {_NEXT: link} if link else {name: text for name, text in params.items() if not read_increment(text)}


def read_headers(capture: Capture) -> dict[str, str]:
    """Return all headers of a response by lowercase name. Repeated ones are joined by commas."""
    headers: dict[str, list[str]] = {}
    for line in capture.answers[-1].head.split("\r\n")[1:] if capture.answers else ():
        name, _, value = line.partition(":")
        headers.setdefault(name.lower(), []).append(value.strip())
    return {name: ", ".join(values) for name, values in headers.items()}


def announces_more(capture: Capture, *, is_first: bool, each: str | None = None) -> bool:
    """Return whether a JSON response says that another page follows, or declares more rows than ``each`` selects."""
    data = None
    if len(capture.body) <= MAX_HINT_BYTES:
        with contextlib.suppress(orjson.JSONDecodeError):
            data = orjson.loads(capture.body)
    read = partial(read_json_claims, data, read_headers(capture), url=capture.final_url, is_first=is_first)
    if read().announces_more:
        return True
    if not (is_first and each) or _names_late_position(capture.final_url):
        return False
    claims = read(read_json_path(each))
    # Beside a few line items, a bare ``total`` is often their price.
    is_count = not claims.is_total_vague or claims.page_size is not None
    may_continue = claims.has_more is None and not claims.has_previous
    return is_count and may_continue and claims.items is not None and claims.items < (claims.total or 0)


def _names_late_position(url: str, names: Container[str] = ()) -> bool:
    """Return whether a URL names a position after the start of a list, in a usual parameter or one of ``names``."""
    query = parse_qsl(url.partition("?")[2])
    values = [value for name, value in query if name in names or _POSITION.fullmatch(name.lower())]
    return any(value not in _START_VALUES for value in values) or bool(re.search(r"/page/(?!1\b)\d", url))


def _is_filtered_out(parsed: Parsed, claims: Claims) -> bool:
    """Return whether a JSON list has items, but a filter in the row selector left none."""
    return bool(claims.items) and not parsed.records


def _add_empty_page(before: Progress, claims: Claims) -> Progress:
    """Return the state after a page without rows, which often has a total of 0."""
    has_more = True if claims.items else claims.has_more
    is_alike = before.empty_digest == claims.appearance and not claims.items
    return replace(
        before,
        total=claims.total if before.total is None and not before.is_complete else before.total,
        has_more=before.has_more if has_more is None else has_more,
        empty_pages=before.empty_pages + 1 if is_alike else 1,
        empty_digest=claims.appearance,
    )


def _is_endless(progress: Progress, url: str, following: str) -> bool:
    """Return whether a site numbers ever more empty pages. A cursor or a calendar may have rows after any gap."""
    return progress.empty_pages >= _MAX_EMPTY_PAGES and not progress.is_short and counts_up(url, following)


def _repeats_last_row(page: Sample, previous: Sample) -> bool:
    """Return whether a page has only the last row of the previous one, in a list whose rows otherwise differ."""
    return page.rows == (previous.last_row,) and len(set(previous.rows)) == len(previous.rows)


def _is_near_copy(page: Sample, earlier: Sample, other: Sample) -> bool:
    """Return whether a page has the rows of an earlier one in the same places, apart from a few such as adverts.

    Rows that are also on ``other``, a third page, are pinned to every page and prove nothing.
    """
    if page.size != earlier.size or len(set(page.rows)) < len(page.rows):
        return False
    matches = [row == old for row, old in zip(page.rows, earlier.rows, strict=False) if row not in other.rows]
    min_matches = 1 if page.size < other.size else 2  # a last page may have only one row besides the advert
    return sum(matches) >= min_matches and matches.count(False) <= max(1, len(matches) // 4)


def _hash_texts(texts: list[str]) -> tuple[str, ...]:
    return tuple(_hash(text.encode(), 4) for text in texts[:MAX_KEYS])


def _hash(data: bytes, size_bytes: int) -> str:
    return hashlib.blake2b(data, digest_size=size_bytes).hexdigest()
