"""The options for input, output, link following and requests."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from swarm.client.jobs.option_types import ALL, CRAWL, Kind, Option, Part


def _list_formats() -> Sequence[str]:
    from swarm.apps.crawler.outputs.target import FORMAT_NAMES

    return FORMAT_NAMES


_input_option = partial(Option, part=Part.COMMAND, commands=("submit", "try"))
_link_option = partial(Option, part=Part.RULES, commands=CRAWL)
_request_option = partial(Option, part=Part.REQUEST, commands=ALL)

INPUT: Final = (
    _input_option(
        "url-column",
        Kind.TEXT,
        help="Name or number of the column, or JSON key, that holds the URLs.  [default: auto-detect]",
        metavar="NAME",
    ),
    _input_option(
        "columns",
        Kind.TEXT,
        help="Input columns to copy to the results, or 'none'.  [default: all]",
        metavar="NAME,...",
    ),
    _input_option(
        "sheet",
        Kind.TEXT,
        help="The sheet of an .xlsx file to read.  [default: the first]",
        metavar="NAME",
    ),
    _input_option(
        "encoding",
        Kind.TEXT,
        help="Encoding of the input files, such as windows-1252.  [default: auto-detect]",
        metavar="NAME",
    ),
)
OUTPUT: Final = (
    Option(
        "output",
        Kind.TEXT,
        Part.COMMAND,
        "Write to a file, postgresql://HOST/DATABASE or s3://BUCKET/KEY instead of stdout. With --markdown, FILE.md "
        "or FOLDER/ gets Markdown.",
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
LINK_FOLLOWING: Final = (
    _link_option(
        "scope",
        Kind.TEXT,
        help="Which links to follow: none (page), those under URL's path (prefix), on its host (host), or also on its "
        "subdomains (domain).",
        default="host",
        choices=("page", "prefix", "host", "domain"),
    ),
    _link_option(
        "include",
        Kind.LIST,
        help="Follow only links whose path or URL matches, such as '/docs/*'.",
        metavar="GLOB",
        limit="CrawlRules.include",
    ),
    _link_option(
        "exclude",
        Kind.LIST,
        help="Skip links whose path or URL matches.",
        metavar="GLOB",
        limit="CrawlRules.exclude",
    ),
    _link_option(
        "depth",
        Kind.INTEGER,
        help="Follow links at most N levels deep.",
        metavar="N",
        limit="CrawlRules.depth",
    ),
    _link_option(
        "max-pages",
        Kind.INTEGER,
        help="Fetch at most N pages.",
        metavar="N",
        default=100_000,
        limit="CrawlRules.max_pages",
    ),
    _link_option(
        "follow-nofollow",
        Kind.FLAG,
        help="Also follow links marked nofollow. robots.txt still applies.",
    ),
    _link_option(
        "disable-guard",
        Kind.LIST,
        help="Turn off a guard: follow endless-looking patterns (traps), fetch images and downloads (file-types), "
        "fetch URLs with session and tracking parameters (parameters), keep identical pages (duplicates), or follow "
        "delete and logout links with your credentials (actions, logout).",
        dest="disabled_guards",
        choices=("traps", "file-types", "parameters", "duplicates", "actions", "logout"),
        limit="CrawlRules.disabled_guards",
    ),
)
REQUESTS: Final = (
    _request_option(
        "header",
        Kind.LIST,
        help="Add a request header. It is sent only to the sites of the given URLs. @FILE reads one header per line.",
        metavar="'NAME: VALUE'",
        short="-H",
        dest="headers",
        separator=":",
        is_secret=True,
    ),
    _request_option(
        "cookie",
        Kind.LIST,
        help="Send a cookie to the site of the given URLs. Separate several with semicolons. @FILE reads a Cookie "
        "header, a cookie jar from curl -c, or a browser extension's JSON.",
        metavar="NAME=VALUE",
        dest="cookies",
        separator="=",
        is_secret=True,
    ),
    _request_option(
        "login",
        Kind.TEXT,
        help="Log in with the form on this page, and again when the session expires. Workers never see the password.",
        metavar="URL",
    ),
    _request_option(
        "login-field",
        Kind.LIST,
        help="Fill in a field of the login form. NAME=@FILE reads the value, and @FILE one NAME=VALUE per line.",
        metavar="NAME=VALUE",
        dest="login_fields",
        separator="=",
        is_secret=True,
    ),
    _request_option(
        "login-check",
        Kind.TEXT,
        help="Accept the login only if this selector matches on the first page, or on the page that follows the form.",
        metavar="SELECTOR",
        example="a.logout",
    ),
    _request_option(
        "no-cookie-jar",
        Kind.FLAG,
        help="Do not send cookies that one page sets with requests for other pages.",
    ),
    _request_option(
        "method",
        Kind.TEXT,
        help="HTTP method.  [default: POST with --body, otherwise GET]",
        commands=("submit", "try"),
        choices=("GET", "POST"),
    ),
    _request_option(
        "body",
        Kind.TEXT,
        help="Request body: JSON, or form data such as 'q=tea&page=1'. In a crawl, it requires --next-param.",
        metavar="TEXT|@FILE",
    ),
    _request_option(
        "body-raw",
        Kind.TEXT,
        help="Like --body, but a leading @ is sent as text and does not name a file.",
        metavar="TEXT",
        is_literal=True,
    ),
    _request_option(
        "proxy",
        Kind.TEXT,
        help="Send requests through a proxy: http://USER:PASSWORD@HOST:PORT or socks5://…",
        metavar="URL",
    ),
)
