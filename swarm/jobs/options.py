"""The declaration of every job option.

Flags and their help, job file keys, the ``options`` of ``swarm.crawl`` and the dashboard's inputs are generated from
this table. Every command imports it, so it loads other modules on demand.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

__all__ = ["OPTIONS", "SECTIONS", "Kind", "Option", "Part", "find_option", "options_of"]


class Kind(enum.Enum):
    """The type of an option. The values describe it in error messages."""

    TEXT = "a string"
    INTEGER = "an integer"
    NUMBER = "a number"
    FLAG = "true or false"
    #: A flag that also accepts "on" or "off" on the command line.
    SWITCH = "true (on) or false (off)"
    #: A flag that can be repeated.
    LIST = "a list of strings"
    #: A repeated ``NAME=VALUE`` flag, or a mapping.
    PAIRS = "a table of strings"
    #: JSON text, or a mapping.
    OBJECT = "a JSON object"


class Part(enum.Enum):
    """The destination of an option's value."""

    #: The key of the same name in each task's spec.
    SPEC = enum.auto()
    #: A whole-page field of the same name, such as ``links=links:``.
    FIELD = enum.auto()
    #: The field of the same name in ``CrawlRules``.
    RULES = enum.auto()
    #: Another field of the submission or its tasks.
    JOB = enum.auto()
    #: ``RequestOptions``, which the root keeps secret.
    REQUEST = enum.auto()
    #: The field of the same name in ``LocalSettings``.
    LOCAL = enum.auto()
    #: The command itself, for example to read its input or write its output.
    COMMAND = enum.auto()


CRAWL: Final = ("crawl",)
SUBMIT: Final = ("submit",)
ALL: Final = ("crawl", "submit", "try")


class Option(NamedTuple):
    """A job option.

    Attributes:
        key: The flag without its dashes, and the key in a job file.
        kind: The type of the value.
        part: The destination of the value.
        help: The help text.
        metavar: The placeholder for the value in the help.
        short: A one-letter flag, such as ``-e``.
        dest: The name in code, if it is not ``key`` with underscores.
        commands: The commands that accept the option.
        default: The value if the option is omitted.
        choices: The valid values, or a function that returns them.
        bounds: The minimum and maximum of a number that has no ``limit``.
        limit: The field in ``swarm.wire`` whose constraints apply, such as ``CrawlRules.depth``.
        parse: Validates and converts the value. It raises ``SwarmError``, or ``ValueError("must be …")``.
        example: A valid value, for error messages.
        requires: The name of an option that must be set too.
        separator: Divides the name from the value in each entry of a ``LIST``.
        is_path: The value may be a file name. In a job file, it is relative to that file.
        is_secret: The values of the entries are never written to a job file.
        worker_label: The label of the workers that support this ``SPEC`` or ``RULES`` option.
    """

    key: str
    kind: Kind
    part: Part
    help: str
    metavar: str | None = None
    short: str | None = None
    dest: str | None = None
    commands: tuple[str, ...] = ("crawl", "submit")
    default: Any = None
    choices: Sequence[str] | Callable[[], Sequence[str]] = ()
    bounds: tuple[int, int | None] | None = None
    limit: str | None = None
    parse: Callable[[Any], Any] | None = None
    example: str | None = None
    requires: str | None = None
    separator: str | None = None
    is_path: bool = False
    is_secret: bool = False
    worker_label: str | None = None

    @property
    def name(self) -> str:
        """The option's name in code."""
        return self.dest or self.key.replace("-", "_")

    @property
    def flag(self) -> str:
        """The long flag."""
        return f"--{self.key}"

    def list_choices(self) -> Sequence[str]:
        """Return the valid values, or nothing if any value is valid."""
        return self.choices() if callable(self.choices) else self.choices


def _list_formats() -> Sequence[str]:
    from swarm.outputs.target import FORMAT_NAMES

    return FORMAT_NAMES


def _parse_schema(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    from swarm.extract.row_schema import read_schema

    read_schema(schema)
    return schema


def _parse_amount(text: str) -> int:
    from swarm.eth.amounts import parse_wei

    return parse_wei(text)


def _parse_settle(text: str) -> object:
    from swarm.model import Settle

    return Settle(text)


def _parse_max_time(text: str) -> float:
    from swarm.jobs.limits import field_constraints
    from swarm.settings import duration_s
    from swarm.wire import NewTask

    try:
        max_time_s = duration_s(text)
    except ValueError as exc:
        raise ValueError(f"must be {exc}, not {text!r}") from exc
    limit_s = field_constraints(NewTask, "expires_in_s").le
    if max_time_s > limit_s:
        raise ValueError(f"can be at most {limit_s / duration_s('1d'):g}d")
    if max_time_s <= 0:
        raise ValueError("must be greater than 0")
    return max_time_s


def _parse_link_selector(text: str) -> str:
    from swarm.extract.pagination import parse_link_selector

    return parse_link_selector(text)


# The order of the SPEC options is part of resume keys: add new ones after the existing ones.
_EXTRACTION: Final = (
    Option(
        "extract",
        Kind.PAIRS,
        Part.SPEC,
        "Extract a field with a CSS or XPath selector. For example: h1::text (direct text), 'h1 text:' (all nested "
        "text), '.price number:' (a number), 'a.tag::text all:' (a list of all matches), a::attr(href) (an "
        "attribute), json:items[0].name (a value in a JSON response).",
        metavar="NAME=SELECTOR",
        short="-e",
        commands=ALL,
        example="title=h1::text",
    ),
    Option(
        "each",
        Kind.TEXT,
        Part.SPEC,
        "Produce one row per matching element. Field selectors are relative to it.",
        metavar="SELECTOR",
        commands=ALL,
        requires="extract",
    ),
    Option("markdown", Kind.FLAG, Part.FIELD, "Extract the main text as Markdown.", commands=ALL),
    Option("jsonld", Kind.FLAG, Part.FIELD, "Extract the page's JSON-LD data.", commands=ALL),
    Option("links", Kind.FLAG, Part.FIELD, "Extract the page's links (url, text and rel).", commands=ALL),
    Option(
        "require",
        Kind.LIST,
        Part.SPEC,
        "Require this field. `crawl` skips pages without it; `submit` marks them as failed.",
        metavar="NAME",
        commands=ALL,
        requires="extract",
    ),
    Option(
        "schema",
        Kind.OBJECT,
        Part.SPEC,
        "Validate rows against this JSON Schema. Invalid rows are reported separately, with the reason.",
        metavar="FILE|JSON",
        commands=ALL,
        parse=_parse_schema,
        example='{"properties": {"price": {"type": "number"}}, "required": ["price"]}',
        requires="extract",
        is_path=True,
    ),
    Option(
        "extract-from",
        Kind.LIST,
        Part.SPEC,
        "Extract rows only from matching paths or URLs, such as '/products/*'. Other pages are still crawled for "
        "links.",
        metavar="GLOB",
        commands=CRAWL,
        worker_label="crawl-options",
    ),
)
_STEPS: Final = (
    Option(
        "next",
        Kind.TEXT,
        Part.SPEC,
        "Follow only this link to the next page, such as 'li.next a' or json:next_url.",
        metavar="SELECTOR",
        commands=CRAWL,
        parse=_parse_link_selector,
        example="li.next a",
        requires="extract",
        worker_label="steps",
    ),
    Option(
        "next-param",
        Kind.PAIRS,
        Part.SPEC,
        "Request the next page by setting a parameter of the URL or of --body. page=+1 counts until a page is empty or "
        "repeats. cursor=json:next_cursor copies a value from each response until there is none.",
        metavar="NAME=+N|SELECTOR",
        commands=CRAWL,
        example="page=+1",
        requires="extract",
        worker_label="steps",
    ),
    Option(
        "detail",
        Kind.TEXT,
        Part.SPEC,
        "Fetch the page that each row links to, and add the --detail-extract fields to the row.",
        metavar="SELECTOR",
        commands=CRAWL,
        parse=_parse_link_selector,
        example="a::attr(href)",
        requires="detail_extract",
        worker_label="steps",
    ),
    Option(
        "detail-extract",
        Kind.PAIRS,
        Part.SPEC,
        "Extract a field from the detail page. If that page fails, the field is null and _error has the reason.",
        metavar="NAME=SELECTOR",
        commands=CRAWL,
        example="sku=.sku::text",
        requires="detail",
    ),
    Option(
        "download",
        Kind.LIST,
        Part.SPEC,
        "Save the files that this field links to in files/, next to the output, and add their paths as FIELD_path.",
        metavar="FIELD",
        commands=CRAWL,
        requires="extract",
        worker_label="steps",
    ),
    Option(
        "unique",
        Kind.LIST,
        Part.SPEC,
        "Keep only the first row with each value of this field. Repeat the option to combine fields.",
        metavar="FIELD",
        commands=CRAWL,
        requires="extract",
        worker_label="steps",
    ),
)
_INPUT: Final = (
    Option(
        "url-column",
        Kind.TEXT,
        Part.COMMAND,
        "Name or number of the column, or JSON key, that holds the URLs.  [default: auto-detect]",
        metavar="NAME",
        commands=("submit", "try"),
    ),
    Option(
        "columns",
        Kind.TEXT,
        Part.COMMAND,
        "Input columns to copy to the results, or 'none'.  [default: all]",
        metavar="NAME,...",
        commands=("submit", "try"),
    ),
    Option(
        "sheet",
        Kind.TEXT,
        Part.COMMAND,
        "The sheet of an .xlsx file to read.  [default: the first]",
        metavar="NAME",
        commands=("submit", "try"),
    ),
    Option(
        "encoding",
        Kind.TEXT,
        Part.COMMAND,
        "Encoding of the input files, such as windows-1252.  [default: auto-detect]",
        metavar="NAME",
        commands=("submit", "try"),
    ),
)
_OUTPUT: Final = (
    Option(
        "output",
        Kind.TEXT,
        Part.COMMAND,
        "Write to a file, postgresql://HOST/DATABASE or s3://BUCKET/KEY instead of stdout.",
        metavar="FILE|URL",
        short="-o",
        is_path=True,
    ),
    Option(
        "format",
        Kind.TEXT,
        Part.COMMAND,
        "Output format.  [default: from the file extension, or jsonl]",
        short="-f",
        dest="output_format",
        choices=_list_formats,
    ),
    Option("table", Kind.TEXT, Part.COMMAND, "Table name for database output.", metavar="NAME", default="pages"),
    Option("no-ids", Kind.FLAG, Part.COMMAND, "Omit the _task and _cid columns. Not supported for databases."),
)
_LINK_FOLLOWING: Final = (
    Option(
        "scope",
        Kind.TEXT,
        Part.RULES,
        "Which links to follow: none (page), those under URL's path (prefix), on its host (host), or also on its "
        "subdomains (domain).",
        commands=CRAWL,
        default="host",
        choices=("page", "prefix", "host", "domain"),
    ),
    Option(
        "include",
        Kind.LIST,
        Part.RULES,
        "Follow only links whose path or URL matches, such as '/docs/*'.",
        metavar="GLOB",
        commands=CRAWL,
        limit="CrawlRules.include",
    ),
    Option(
        "exclude",
        Kind.LIST,
        Part.RULES,
        "Skip links whose path or URL matches.",
        metavar="GLOB",
        commands=CRAWL,
        limit="CrawlRules.exclude",
    ),
    Option(
        "depth",
        Kind.INTEGER,
        Part.RULES,
        "Follow links at most N levels deep.",
        metavar="N",
        commands=CRAWL,
        limit="CrawlRules.depth",
    ),
    Option(
        "max-pages",
        Kind.INTEGER,
        Part.RULES,
        "Fetch at most N pages.",
        metavar="N",
        commands=CRAWL,
        default=100_000,
        limit="CrawlRules.max_pages",
    ),
    Option(
        "follow-nofollow",
        Kind.FLAG,
        Part.RULES,
        "Also follow links marked nofollow. robots.txt still applies.",
        commands=CRAWL,
        worker_label="crawl-options",
    ),
    Option(
        "disable-guard",
        Kind.LIST,
        Part.RULES,
        "Turn off a guard: follow endless-looking patterns (traps), fetch images and downloads (file-types), fetch "
        "URLs with session and tracking parameters (parameters), keep identical pages (duplicates), or follow delete "
        "and logout links with your credentials (actions, logout).",
        dest="disabled_guards",
        commands=CRAWL,
        choices=("traps", "file-types", "parameters", "duplicates", "actions", "logout"),
        limit="CrawlRules.disabled_guards",
        worker_label="crawl-options",
    ),
)
_REQUESTS: Final = (
    Option(
        "header",
        Kind.LIST,
        Part.REQUEST,
        "Add a request header. It is sent only to the sites of the given URLs. @FILE reads one header per line.",
        metavar="'NAME: VALUE'",
        short="-H",
        dest="headers",
        commands=ALL,
        separator=":",
        is_secret=True,
    ),
    Option(
        "cookie",
        Kind.LIST,
        Part.REQUEST,
        "Send a cookie to the site of the given URLs. Separate several with semicolons. @FILE reads a Cookie header "
        "or a cookie jar from curl -c.",
        metavar="NAME=VALUE",
        dest="cookies",
        commands=ALL,
        separator="=",
        is_secret=True,
    ),
    Option(
        "login",
        Kind.TEXT,
        Part.REQUEST,
        "Log in with the form on this page, and again when the session expires. Workers never see the password.",
        metavar="URL",
        commands=ALL,
    ),
    Option(
        "login-field",
        Kind.LIST,
        Part.REQUEST,
        "Fill in a field of the login form. NAME=@FILE reads the value, and @FILE one NAME=VALUE per line.",
        metavar="NAME=VALUE",
        dest="login_fields",
        commands=ALL,
        separator="=",
        is_secret=True,
    ),
    Option(
        "no-cookie-jar",
        Kind.FLAG,
        Part.REQUEST,
        "Do not send cookies that one page sets with requests for other pages.",
        commands=ALL,
    ),
    Option(
        "method",
        Kind.TEXT,
        Part.REQUEST,
        "HTTP method.  [default: POST with --body, otherwise GET]",
        commands=("submit", "try"),
        choices=("GET", "POST"),
    ),
    Option(
        "body",
        Kind.TEXT,
        Part.REQUEST,
        "Request body: JSON, or form data such as 'q=tea&page=1'. In a crawl, it requires --next-param.",
        metavar="TEXT|@FILE",
        commands=ALL,
    ),
    Option(
        "proxy",
        Kind.TEXT,
        Part.REQUEST,
        "Send requests through a proxy: http://USER:PASSWORD@HOST:PORT or socks5://…",
        metavar="URL",
        commands=ALL,
    ),
)
_JOB: Final = (
    Option("name", Kind.TEXT, Part.JOB, "Job name.  [default: the host, or the name of the URL list]", metavar="TEXT"),
    Option(
        "since",
        Kind.TEXT,
        Part.RULES,
        "Compare with the last crawl of URL, or with JOB. The _change column is new, changed, unchanged or gone.",
        metavar="last|JOB",
        commands=CRAWL,
        limit="CrawlRules.since",
        example="last",
    ),
    Option(
        "max-time",
        Kind.TEXT,
        Part.JOB,
        "Time limit for the crawl, such as 30m or 12h. At most 30d.",
        metavar="TIME",
        commands=CRAWL,
        default="7d",
        parse=_parse_max_time,
    ),
    Option(
        "strict",
        Kind.FLAG,
        Part.COMMAND,
        "Exit with code 4 if a page failed or a heuristic skipped a link.",
        commands=CRAWL,
    ),
    Option("label", Kind.LIST, Part.JOB, "Run only on workers with this label.", "LABEL", limit="Requires.labels"),
    Option(
        "on-drop",
        Kind.TEXT,
        Part.JOB,
        "What to do when a selector stops matching: warn, or also pause the job.  [default: warn]",
        choices=("warn", "pause"),
    ),
    Option(
        "acceptance",
        Kind.TEXT,
        Part.JOB,
        "Trust workers' rows, or check a sample against the stored pages before accepting them.  [default: trust]",
        choices=("trust", "spot-check"),
    ),
    Option(
        "detach", Kind.FLAG, Part.COMMAND, "Print the job ID and exit without watching.", short="-d", commands=SUBMIT
    ),
    Option(
        "wait",
        Kind.FLAG,
        Part.COMMAND,
        "Wait for the job even without a terminal. Exit with code 4 if a task failed, or 6 if a selector broke.",
        commands=SUBMIT,
    ),
)
_TASKS: Final = (
    Option(
        "kind",
        Kind.TEXT,
        Part.JOB,
        "Task kind: fetch, scrape, noop or a plugin's.  [default: scrape with --extract, otherwise fetch]",
        metavar="KIND",
        commands=SUBMIT,
        limit="NewTask.kind",
        example="scrape",
    ),
    Option(
        "spec",
        Kind.OBJECT,
        Part.JOB,
        "Parameters for the task kind, as a JSON object.",
        metavar="JSON",
        commands=SUBMIT,
        example='{"sleep_s": 1}',
    ),
    Option(
        "priority",
        Kind.INTEGER,
        Part.JOB,
        "Task priority, from 0 to 9. Higher values run first.",
        metavar="N",
        commands=SUBMIT,
        default=5,
        limit="NewTask.priority",
    ),
    Option(
        "tier",
        Kind.TEXT,
        Part.JOB,
        "Capacity tier: interactive or bulk.",
        commands=SUBMIT,
        default="bulk",
        limit="NewTask.tier",
        example="interactive",
    ),
    Option(
        "meta",
        Kind.PAIRS,
        Part.JOB,
        "Attach metadata that is returned with each result.",
        metavar="KEY=VALUE",
        commands=SUBMIT,
        example="batch=2026-11",
    ),
)
_PAYMENTS: Final = (
    Option(
        "reward",
        Kind.TEXT,
        Part.JOB,
        "Reward per task (one page), such as 0.001eth, 20gwei or 5000wei.",
        metavar="AMOUNT",
        parse=_parse_amount,
    ),
    Option("budget", Kind.TEXT, Part.JOB, "Maximum total of the job's rewards.", "AMOUNT", parse=_parse_amount),
    Option(
        "settle",
        Kind.TEXT,
        Part.JOB,
        "Pay each task on chain, or use vouchers on a payment channel, which costs far less gas.  [default: task]",
        choices=("task", "channel"),
        parse=_parse_settle,
    ),
)
_LOCAL_CRAWLS: Final = (
    Option(
        "rate",
        Kind.NUMBER,
        Part.LOCAL,
        "Maximum requests per second per site, or 0 for no limit.  [default: 1]",
        metavar="N",
        dest="rate_per_s",
        bounds=(0, None),
    ),
    Option(
        "allow-private",
        Kind.SWITCH,
        Part.LOCAL,
        "Allow requests to localhost and private networks.",
        metavar="on|off",
        commands=ALL,
    ),
    Option(
        "contact",
        Kind.TEXT,
        Part.LOCAL,
        "Contact details for site owners, sent in the User-Agent header.",
        metavar="URL|MAIL",
        commands=ALL,
    ),
    Option(
        "site-ca-file",
        Kind.TEXT,
        Part.LOCAL,
        "Also trust the CAs in this PEM file for sites.",
        metavar="FILE",
        commands=ALL,
        parse=Path,
        is_path=True,
    ),
    Option("share", Kind.FLAG, Part.LOCAL, "Let other machines join as workers, and print the command to run."),
    Option(
        "concurrency",
        Kind.INTEGER,
        Part.LOCAL,
        "Maximum requests in flight across all sites.  [default: 256]",
        metavar="N",
        bounds=(1, 256),
    ),
    Option(
        "host-concurrency",
        Kind.INTEGER,
        Part.LOCAL,
        "Maximum requests in flight per site, lowered while the site slows down.  [default: 16]",
        metavar="N",
        bounds=(1, 256),
    ),
)

#: The options by the title of their help section.
SECTIONS: Final[Mapping[str, tuple[Option, ...]]] = {
    "Extraction": _EXTRACTION,
    "Pagination and detail pages": _STEPS,
    "Input": _INPUT,
    "Output": _OUTPUT,
    "Link following": _LINK_FOLLOWING,
    "Requests": _REQUESTS,
    "Job": _JOB,
    "Tasks": _TASKS,
    "Payments": _PAYMENTS,
    "Local crawls": _LOCAL_CRAWLS,
}
OPTIONS: Final[Mapping[str, Option]] = {option.name: option for section in SECTIONS.values() for option in section}


def options_of(command: str, *parts: Part) -> list[Option]:
    """Return a command's options, limited to some parts if any are given."""
    return [option for option in OPTIONS.values() if command in option.commands and (option.part in parts or not parts)]


def find_option(key: str) -> Option | None:
    """Look up an option by its key or its name. Hyphens and underscores are interchangeable."""
    name = key.replace("-", "_")
    return OPTIONS.get(name) or next((one for one in OPTIONS.values() if one.key.replace("-", "_") == name), None)
