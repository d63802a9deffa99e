"""The definitions of findings, other than failed pages and skipped links. ``docs/reference/findings.md`` lists them."""

from __future__ import annotations

from typing import Final, NamedTuple

from swarm.client.jobs.remedies import build_remedy
from swarm.client.jobs.report import UNCHECKED as UNCHECKED_CODE
from swarm.client.jobs.report import JobFinding, Severity
from swarm.content.login import UNVERIFIED_CAUSE
from swarm.content.losses import LossCode
from swarm.model import UNCONFIRMED
from swarm.system.text.counts import number_of


class FindingType(NamedTuple):
    """A kind of finding. In ``message``, ``{count}`` is a number of ``noun``. ``remedy`` is for ``build_remedy``."""

    code: str
    severity: Severity
    message: str
    remedy: str = ""
    noun: str = "page"
    limit: str = ""

    def create(self, count: int = 1, example: str = "", **values: object) -> JobFinding:
        """Create a finding. ``values`` fill in the message and the remedy."""
        return JobFinding(
            code=self.code,
            severity=self.severity,
            count=count,
            message=self.message.format(count=number_of(count, self.noun), **values),
            example=example,
            remedy=build_remedy(self.remedy, **values),
            limit=self.limit,
        )


def _note(code: str, message: str, remedy: str = "", noun: str = "page", limit: str = "") -> FindingType:
    return FindingType(code, Severity.NOTE, message, remedy, noun, limit)


def _doubt(code: str, message: str, remedy: str, noun: str = "page") -> FindingType:
    return FindingType(code, Severity.DOUBT, message, remedy, noun)


def _gap(code: str, message: str, remedy: str = "", noun: str = "page") -> FindingType:
    return FindingType(code, Severity.GAP, message, remedy, noun)


BAD_RUN: Final = FindingType("bad_run", Severity.BAD, "{warning}", "{repair}")

BROKEN_FIELD: Final = _gap("broken_field", "{warning}", "{repair}")
CANCELLED: Final = _gap("unfinished", "{count} cancelled", noun="task")
UNFINISHED: Final = _gap("unfinished", "{progress}", "follow progress with: `swarm watch {job}`")
STILL_OPEN: Final = _gap(
    "unfinished", "{progress}", "if its program was killed, end the job with: `swarm cancel {job}`"
)
ABANDONED: Final = _gap(
    "abandoned", "its program did not close the job, so some calls may be missing", "run the program again"
)
NO_ROWS: Final = _gap("no_rows", "no page yielded a row", "test the fields on one page with `swarm try`")
ALL_OPTED_OUT: Final = _gap(
    "no_rows", "every page opted out of the job's purpose or yielded no row", "ask the site's owner for permission"
)
UNREADABLE: Final = _gap("unreadable", "{count} could not be read", "try again with: `swarm results {job}`", "result")
INVALID_ROWS: Final = _gap(
    "schema", "{count} failed schema validation", "list them with: `swarm results {job} --failed`", "row"
)
PARTIAL_ROWS: Final = _gap(
    "partial_rows", "{count} without a detail page or file", "the _error column has each reason", "row"
)
UNFETCHED_PARTS: Final = _gap(
    "not_fetched", "{count} with a detail page or file that was skipped", "`swarm why URL` has each reason", "row"
)
UNPRESSED_BUTTON: Final = _gap(
    "unpressed_button", "a button loads more items on {url}", "to click it, use `--render {mode} --click {selector}`"
)
PARTIAL_PAGES: Final = _gap("partial_pages", "{count} may lack content", "the _warning column has each reason")
REPLACED_PAGES: Final = _gap(
    "replaced_pages",
    "{count} returned one and the same response, although similar URLs have their own rows",
    "the site may be limiting requests; run the job again with a lower `--rate`",
)
UNVERIFIED_PAGES: Final = _gap(
    "unverified_pages",
    "{count} may come from a filter or a portal: workers got different pages for one URL",
    "check the workers' networks, or repeat the job with a worker from swarm-root invite --trusted",
)
PARTIAL_DATA: Final = _gap(
    "partial_page",
    "{count} reported errors beside the data, so rows or values may be missing",
    "use a query without the fields that fail, or a lower `--rate`",
    "response",
)
UNCHECKED_ROWS: Final = _gap(
    "unchecked_rows",
    "up to {count} may have wrong rows: their worker later failed a check",
    "run the job again, or pass its fields to `swarm parse {job}`",
)
LOST_ROWS: Final = _gap("lost_rows", "the job lost rows although no field broke", "for details: `swarm show {job}`")
UNWRITTEN_FILES: Final = _gap("unwritten_files", "{count} not written to the output", noun="file")
TRUNCATED_LIST: Final = _gap("truncated_list", "part of the URL list was not submitted")
IGNORED_RESPONSES: Final = _gap(
    "ignored_responses",
    "{count} had HTTP status {status}, which the spider did not handle",
    "run the spider again; if this is expected, give such requests an errback",
    "response",
)
SPIDER_ERRORS: Final = _gap(
    "spider_errors", "{count} in the spider's callbacks or pipelines", "Scrapy's log has the tracebacks", "exception"
)
DOWNLOAD_ERRORS: Final = _gap(
    "download_errors", "{count} that no errback handled", "Scrapy's log has the tracebacks", "download error"
)
FEED_ERRORS: Final = _gap(
    "feed_errors", "{count} in writing the spider's items", "correct the output and run the spider again", "error"
)
UNSAVED_BODIES: Final = _gap("unsaved_bodies", "the bodies of {count} could not be saved", noun="result")

UNCHECKED: Final = _doubt(
    UNCHECKED_CODE, "the results have not been checked", "`swarm results {job}` reports whether they are complete"
)
UNINSPECTED: Final = _doubt(
    "uninspected", "{count} could not be checked for scripts", "check the page's rows with `swarm try`"
)
CALLS_WITH_GAPS: Final = _gap(
    "calls_with_gaps",
    "{count} lacked something that this machine has, or left an output on a worker",
    "run the program again without the gap, or use `swarm results {job} --accept`",
    "call",
)
FAILED_CALLS: Final = _gap(
    "failed_calls",
    "{count} failed within a group",
    "list them with `swarm results {job} --failed`, and run the program again",
    "call",
)
UNCONFIRMED_CALLS: Final = _doubt(
    UNCONFIRMED,
    "{count} accepted without the spot check that was due",
    "a check needs a second worker with the function, and funds for another run",
    "result",
)
LOGIN_UNVERIFIED: Final = _gap(
    "login_unverified", UNVERIFIED_CAUSE, "use `--login-check SELECTOR`, with an element that only members see"
)
BARE_PAGES: Final = _doubt(
    "bare_pages",
    "{count} may be notices: similar URLs are much larger and have their own rows",
    "open the example; if it has data, run the job again with a lower `--rate`",
)
UNCLOSED_PAGES: Final = _doubt(
    "unclosed_pages",
    "{count} may be cut off: the connection closed before the </html> that other pages have",
    "run the job again",
)
MISSED_ITEMS: Final = _doubt(
    "missed_items",
    "{count} had no row, unlike other pages with the same template",
    "open the example; if it has data, use `--example` or `--extract` instead of `--auto`",
)
GUEST_PAGES: Final = _gap(
    LossCode.GUEST_PAGE.value,
    "{count} had the guests' link to log in, although the session was valid",
    "the site may cache such pages; if they are the same for guests, use `swarm results {job} --accept`",
)
UNCHECKED_SESSION: Final = _gap(
    LossCode.UNCHECKED_SESSION.value,
    "{count} may have been fetched after the session ended",
    "use `--login-check SELECTOR`, with an element that members see on every page",
)
DROPPED_COOKIES: Final = _gap(
    LossCode.DROPPED_COOKIE.value,
    "{count} dropped at the cookie jar's limits, so later pages may differ",
    "pass the cookies that matter with `--cookie`",
    "cookie",
)
SWITCHED_VERSION: Final = _doubt(
    LossCode.SWITCHED_VERSION.value,
    "{count} stored part of the URL in a cookie, which may change the prices or language of later pages",
    "run the job again",
)
IGNORED_SETTINGS: Final = _note(
    LossCode.IGNORED_SETTING.value,
    "{count} stored part of the URL in a cookie, which later pages did not send",
    "to send it, use `--cookie`",
)
INVALID_SITEMAPS: Final = _note(
    LossCode.INVALID_SITEMAP.value, "{count} in robots.txt not read: the URL is invalid", noun="sitemap"
)
OVERSIZED_COOKIES: Final = _note(
    LossCode.OVERSIZED_COOKIE.value, "{count} ignored, as in browsers: larger than 4 KiB", noun="cookie"
)
TRUNCATED_ROBOTS: Final = _note(
    LossCode.TRUNCATED_ROBOTS.value, "{count} checked against only the first 512 KiB of robots.txt"
)
UNLISTED_LINKS: Final = _note(
    LossCode.UNLISTED_LINK.value,
    "{count} not followed or listed: a page has over 500 invalid URLs or #/ routes",
    noun="further link",
)
TRUNCATED_DOCUMENTS: Final = _gap(
    LossCode.TRUNCATED_DOCUMENT.value,
    "{count} read only in part: the gzip data or XML is truncated or malformed",
    "run the job again, or tell the site's owner",
    "response",
)
UNREADABLE_JSONLD: Final = _doubt(
    LossCode.UNREADABLE_JSONLD.value,
    "{count} had malformed JSON-LD, so values may be missing",
    "extract them with CSS selectors instead",
)
ACCEPTED_NOTICES: Final = _gap(
    LossCode.ACCEPTED_NOTICE.value, "{count} returned a notice before it was recognised as one", REPLACED_PAGES.remedy
)
ASSUMED_END: Final = _note(
    LossCode.ASSUMED_END.value,
    "{count} taken for the end of a list, because earlier pages are still served",
    noun="notice",
)
UNCONFIRMED_END: Final = _doubt(
    LossCode.UNCONFIRMED_END.value,
    "{count} ended with a refusal after a full page, which may also be a limit on paging",
    "read the site's message at that URL",
    "list",
)
ESTIMATED_TOTAL: Final = _note(
    LossCode.ESTIMATED_TOTAL.value, "{count} ended before a round total, which was taken for an estimate", noun="list"
)
CAPPED_LIST: Final = _doubt(
    LossCode.CAPPED_LIST.value,
    "{count} ended with a full page, before the number that is printed above the rows",
    "the site may limit its results, so use narrower queries; if the number is no total, `--ignore-total`",
    "list",
)
AMBIGUOUS_NEXT: Final = _doubt(
    LossCode.AMBIGUOUS_NEXT.value,
    "{count} may have led into another list: --next matches several URLs, or only a hidden link",
    "use a selector that matches only the list's own Next link",
)
CUT_JSON: Final = _doubt(
    LossCode.CUT_JSON.value,
    "{count} had embedded JSON that is cut off, so values may be missing",
    "check that the selector or 'regex:' before 'json:' returns all of it",
)
EMPTY_FIELDS: Final = _doubt("empty_fields", "no row has a value for {fields}", "check the selector with `swarm try`")
NUMBER_REMEDY: Final = "set the decimal mark with 'number:,', select the digits with 'regex:', or use 'text:'"
UNREADABLE_NUMBERS: Final = _doubt(
    "unreadable_numbers",
    "{count} left empty: the text is ambiguous or not a number",
    f"the _unreadable column has each text; {NUMBER_REMEDY}",
    "number",
)
SCRIPT_PAGES: Final = _doubt(
    "script_pages",
    "some pages appear to be built by JavaScript",
    "to run the scripts in a browser, use `--render auto`",
)
LOAD_MORE: Final = _doubt(
    "load_more", "a button may load more rows on {url}", "to click it, use `--render {mode} --click {selector}`"
)
SCROLL_FOR_MORE: Final = _doubt(
    "scroll_for_more", "scrolling may load more rows on {url}", "to load them, use `--render {mode} --scroll 1000`"
)
#: Its count is the number of missing rows, so that a greater loss is a greater doubt.
PRINTED_TOTAL: Final = _doubt(
    "printed_total",
    "the job has {rows}, but {url} shows a total of {total}",
    "`swarm try --render always` may find the list's button or JSON source",
)
FOREIGN_SITEMAP: Final = _doubt(
    "foreign_sitemap",
    "{count} not fetched: the sitemap names another host, {host}",
    "to fetch them from this host, add their paths as start URLs",
)
ENDED_EARLY: Final = _doubt(
    "ended_early", "the crawl may have ended early, because links are marked nofollow", "use `--follow-nofollow`"
)

DUPLICATES: Final = _note("duplicate", "{count} dropped", "override: `--disable-guard duplicates`", "duplicate page")
EXCLUDED_WORKERS: Final = _note("excluded_worker", "{statement}", "ask its owner to check its network and limits")
OUT_OF_SCOPE: Final = _note("out_of_scope", "{count} dropped: redirected to a URL that --scope or --exclude rejects")
REPLACED_RESULTS: Final = _note("replaced", "{count} dropped: the pool sent the calls again", noun="earlier result")
NOT_DOWNLOADED: Final = _note(
    "not_downloaded", "{count} not downloaded: the selectors cannot read the content type", noun="file"
)
#: Only for jobs that were stored before 0.8.0.
ASSUMED_PAGES: Final = _note(
    "assumed_unchanged",
    "{count} not fetched: unchanged according to the sitemap's lastmod",
    "run the job again to fetch every page",
)
ROWLESS_ITEMS: Final = _note("rowless_items", "{count} had no row, unlike most pages with similar URLs")
ROWLESS_PAGES: Final = _note("rowless_pages", MISSED_ITEMS.message)
EMPTY_PAGES: Final = _note("empty_pages", "{count} had 0 rows")
OTHER_KINDS: Final = _note(
    "other_kinds",
    "{count} left out: only pages that match {condition} give rows",
    "to include them, use the same `--extract` fields without `--each`",
)
OTHER_URLS: Final = _note(
    "other_kinds", OTHER_KINDS.message, "to include them, use the same `--extract` fields without `--extract-from`"
)
EXCLUDED_ELEMENTS: Final = _note(
    LossCode.EXCLUDED_ELEMENT.value, "{count} left out by :has() in the row selector", noun="element"
)
SCROLL_LIMIT: Final = _note(
    "scroll_limit", "{count} reached a limit on scrolls or clicks", limit="--scroll or --max-clicks"
)
RENDERED: Final = _note("rendered", "{rendered} of {total} HTML pages rendered in a browser")
PARTLY_RENDERED: Final = _note(
    "rendered", RENDERED.message + "; {others} did not appear to need it", "override: `--render always`"
)
FILES: Final = _note("files", "{count} in files/", noun="file")
HTML_FILES: Final = _note("html_files", "{count} among the files may be error pages", noun="HTML page")
CLOSED_SPIDER: Final = _note("closed_spider", "the spider was closed with the reason '{reason}'")
REPEATED_ROWS: Final = _note("repeated_rows", "{count} removed by --unique", noun="repeated row")
IDENTICAL_ROWS: Final = _note(
    "identical_rows", "{count} identical to an earlier one", "`--unique FIELD` removes these", "row"
)
ROWS_WITHOUT_KEY: Final = _note(
    "rows_without_key", "{count} not checked for duplicates: the unique field is empty or missing", noun="row"
)
OPT_OUTS: Final = _note("opt_outs", "{count} opted out of {purpose}", "to skip them: `--purpose {purpose}`")
GUESSES: Final = _note("guessed", "inferred from the layout, or possibly partial: {columns}", "see the _guessed column")

#: The findings for ``UrlOutcome.losses``, by code.
LOSSES: Final = {
    kind.code: kind for kind in vars().values() if isinstance(kind, FindingType) and kind.code in {*LossCode}
}
