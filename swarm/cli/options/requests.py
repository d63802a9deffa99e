"""The HTTP request options of ``try``, ``submit`` and ``crawl``.

Values can be read from a file with ``@FILE``, because other users of the machine can see the command line.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.cli.options.limits import check_limit
from swarm.errors import ConfigurationError, MalformedInput

if TYPE_CHECKING:
    from swarm.wire import RequestOptions

__all__ = ["check_one_site", "request_options"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: Header names that suggest credentials.
_SECRET: Final = re.compile("auth|key|token|secret|session", re.IGNORECASE)

_COOKIE_PREFIX: Final = re.compile(r"\s*cookie:", re.IGNORECASE)

HEADER: Final = click.option(
    "--header",
    "-H",
    "headers",
    multiple=True,
    metavar="'NAME: VALUE'",
    help="Add a request header. It is sent only to the sites of the given URLs. @FILE reads one header per line.",
)
COOKIE: Final = click.option(
    "--cookie",
    "cookies",
    multiple=True,
    metavar="NAME=VALUE",
    help="Send a cookie to the site of the given URLs. Separate several with semicolons, or use @FILE.",
)
_NO_COOKIE_JAR: Final = click.option(
    "--no-cookie-jar", is_flag=True, help="Do not send cookies that one page sets with requests for other pages."
)
PROXY: Final = click.option(
    "--proxy", metavar="URL", help="Send requests through a proxy: http://USER:PASSWORD@HOST:PORT or socks5://…"
)
METHOD: Final = click.option(
    "--method", type=click.Choice(["GET", "POST"]), help="HTTP method.  [default: POST with --body, otherwise GET]"
)
BODY: Final = click.option(
    "--body", metavar="TEXT|@FILE", help="Request body: JSON, or form data such as 'q=tea&page=1'."
)


def request_options(*, has_body: bool) -> Callable[[Decorated], Callable[..., Any]]:
    """Add the request options, and pass them to the command as ``request``, or None if none is set.

    Args:
        has_body: Also add ``--method`` and ``--body``.
    """

    def decorate(command: Decorated) -> Callable[..., Any]:
        @functools.wraps(command)
        def with_request(
            *,
            headers: tuple[str, ...],
            cookies: tuple[str, ...],
            proxy: str | None,
            no_cookie_jar: bool,
            method: str | None = None,
            body: str | None = None,
            **options: Any,
        ) -> Any:
            return command(
                request=_build_request_options(headers, cookies, proxy, method, body, cookie_jar=not no_cookie_jar),
                **options,
            )

        decorated: Callable[..., Any] = with_request
        for option in (PROXY, *((BODY, METHOD) if has_body else ()), _NO_COOKIE_JAR, COOKIE, HEADER):
            decorated = option(decorated)
        return decorated

    return decorate


def check_one_site(request: RequestOptions | None, urls: Iterable[str]) -> None:
    """Raise ``ConfigurationError`` if credentials would be sent to more than one site."""
    if request is None or not (request.cookies or any(map(_SECRET.search, request.headers))):
        return
    from swarm.urls.canonical import host_of

    sites = {host_of(url).removeprefix("www.") for url in urls}
    if len(sites) > 1:
        first, second, *_ = sorted(sites)
        raise ConfigurationError(
            f"credentials can be sent to only one site, but the URLs span {len(sites)}: {first}, {second}"
            + (", …" if len(sites) > 2 else ""),
            hint="nothing was sent; run a separate command for each site",
        )


def _build_request_options(
    headers: tuple[str, ...],
    cookies: tuple[str, ...],
    proxy: str | None,
    method: str | None,
    body: str | None,
    *,
    cookie_jar: bool,
) -> RequestOptions | None:
    if cookie_jar and not (headers or cookies or proxy or method or body is not None):
        return None
    from swarm.web.own_request import read_options
    from swarm.wire import RequestOptions

    header_map = dict(_split_pairs("--header", _expand_files("--header", headers), ":", "'Accept-Language: de'"))
    cookie_headers = [header_map.pop(name) for name in [*header_map] if name.lower() == "cookie"]
    values = {
        "method": method or ("GET" if body is None else "POST"),
        "headers": header_map,
        "cookies": dict(
            _split_pairs(
                "--cookie", _split_cookies([*_expand_files("--cookie", cookies), *cookie_headers]), "=", "session=4f2a"
            )
        ),
        "body": _read_value("--body", body) if body else b"",
        "proxy": _read_value("--proxy", proxy).decode().strip() if proxy else None,
        "cookie_jar": cookie_jar,
    }
    for option, field in (("--header", "headers"), ("--cookie", "cookies"), ("--body", "body"), ("--proxy", "proxy")):
        check_limit(option, values[field], RequestOptions, field, hint="nothing was sent")
    try:
        return read_options(values)
    except MalformedInput as exc:
        hint = "use --contact to identify yourself" if "User-Agent" in str(exc) else "nothing was sent"
        raise ConfigurationError(str(exc), hint=hint) from exc


def _split_pairs(option: str, pairs: Iterable[str], separator: str, example: str) -> Iterator[tuple[str, str]]:
    for pair in pairs:
        name, found, value = pair.partition(separator)
        if not (found and name.strip()):  # do not print the value, which may be a secret
            raise ConfigurationError(
                f"{option}: expected a name and a value separated by {separator!r}", hint=f"example: {option} {example}"
            )
        yield name.strip(), value.strip()


def _split_cookies(lines: Iterable[str]) -> Iterator[str]:
    """Yield individual cookies. A ``Cookie`` header copied from a browser is accepted too.

    Raises:
        ConfigurationError: The input is a cookie jar file, as written by curl.
    """
    for line in lines:
        if "\t" in line:
            raise ConfigurationError(
                "--cookie: cookie jar files are not supported",
                hint="copy a request's Cookie header from the browser's developer tools",
            )
        yield from filter(str.strip, _COOKIE_PREFIX.sub("", line).split(";"))


def _expand_files(option: str, values: Iterable[str]) -> Iterator[str]:
    for text in values:
        if text.startswith("@"):
            yield from filter(str.strip, _read_value(option, text).decode("utf-8", "replace").splitlines())
        else:
            yield text


def _read_value(option: str, text: str) -> bytes:
    """Return an option's value, or the file's contents for ``@FILE``."""
    if not text.startswith("@"):
        return text.encode()
    try:
        return Path(text[1:]).read_bytes()
    except OSError as exc:
        raise ConfigurationError(f"{option} {text}: {exc.strerror}") from exc
