"""The options for input, output, link following and requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from swarm.jobs.option_types import ALL, CRAWL, Kind, Option, Part


def _list_formats() -> Sequence[str]:
    from swarm.crawler.outputs.target import FORMAT_NAMES

    return FORMAT_NAMES


INPUT: Final = (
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
REQUESTS: Final = (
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
        "login-check",
        Kind.TEXT,
        Part.REQUEST,
        "Accept the login only if this selector matches on the first page, or on the page that follows the form.",
        metavar="SELECTOR",
        commands=ALL,
        example="a.logout",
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
        "body-raw",
        Kind.TEXT,
        Part.REQUEST,
        "Like --body, but a leading @ is sent as text and does not name a file.",
        metavar="TEXT",
        commands=ALL,
        is_literal=True,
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
