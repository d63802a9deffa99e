"""What requests carry of one's own, by the options that ``try``, ``submit`` and ``crawl`` share.

Each value may be ``@FILE``: what stands in a command line can be read by others on the machine.
"""

from __future__ import annotations

import functools
import os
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

#: Headers by which a site knows one.
_SECRET: Final = re.compile("auth|key|token|secret|session", re.IGNORECASE)

_HEADER: Final = re.compile(r"\s*cookie:", re.IGNORECASE)

HEADER: Final = click.option(
    "--header",
    "-H",
    "headers",
    multiple=True,
    metavar="'NAME: VALUE'",
    help="Sent with each request to the sites of the URLs, and to no other; @FILE has one a line.",
)
COOKIE: Final = click.option(
    "--cookie", "cookies", multiple=True, metavar="NAME=VALUE", help="Likewise; several with ; between them, or @FILE."
)
_NO_COOKIE_JAR: Final = click.option(
    "--no-cookie-jar", is_flag=True, help="Do not send cookies that one page sets with requests for other pages."
)
PROXY: Final = click.option(
    "--proxy", metavar="URL", help="Ask through this one: http://USER:PASSWORD@HOST:PORT, or socks5://…"
)
METHOD: Final = click.option("--method", type=click.Choice(["GET", "POST"]), help="[default: POST with --body]")
BODY: Final = click.option("--body", metavar="TEXT|@FILE", help="What to send: JSON, or a form such as 'q=tea&page=1'.")


def request_options(*, has_body: bool) -> Callable[[Decorated], Callable[..., Any]]:
    """The options; the command gets ``request``, None where none is given.

    Args:
        has_body: whether a POST makes sense.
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
            **given: Any,
        ) -> Any:
            if not proxy:
                _report_unused_proxy()
            return command(
                request=_options(headers, cookies, proxy, method, body, cookie_jar=not no_cookie_jar), **given
            )

        decorated: Callable[..., Any] = with_request
        for option in (PROXY, *((BODY, METHOD) if has_body else ()), _NO_COOKIE_JAR, COOKIE, HEADER):
            decorated = option(decorated)
        return decorated

    return decorate


def check_one_site(request: RequestOptions | None, urls: Iterable[str]) -> None:
    """Refuse to tell several sites by what one of them knows the user.

    Raises:
        ConfigurationError: they are several.
    """
    if request is None or not (request.cookies or any(map(_SECRET.search, request.headers))):
        return
    from swarm.urls.canonical import host_of

    sites = {host_of(url).removeprefix("www.") for url in urls}
    if len(sites) > 1:
        one, other, *_ = sorted(sites)
        raise ConfigurationError(
            f"cookies and keys are for one site, and the URLs are of {len(sites)}: {one}, {other}"
            + (", …" if len(sites) > 2 else ""),
            hint="nothing was sent; give those of each site in a command of its own",
        )


def _report_unused_proxy() -> None:
    from swarm.web.environment import list_proxy_variables

    if names := list_proxy_variables(os.environ):
        click.echo(f'{names[0]} is not used for requests to sites; to use it, add --proxy "${names[0]}"', err=True)


def _options(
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

    named = dict(_pairs("--header", _lines("--header", headers), ":", "'Accept-Language: de'"))
    pasted = [named.pop(name) for name in [*named] if name.lower() == "cookie"]
    asked = {
        "method": method or ("GET" if body is None else "POST"),
        "headers": named,
        "cookies": dict(_pairs("--cookie", _cookies([*_lines("--cookie", cookies), *pasted]), "=", "session=4f2a")),
        "body": _read("--body", body) if body else b"",
        "proxy": _read("--proxy", proxy).decode().strip() if proxy else None,
        "cookie_jar": cookie_jar,
    }
    for option, field in (("--header", "headers"), ("--cookie", "cookies"), ("--body", "body"), ("--proxy", "proxy")):
        check_limit(option, asked[field], RequestOptions, field, hint="nothing was sent")
    try:
        return read_options(asked)
    except MalformedInput as fault:
        hint = "--contact says who you are" if "User-Agent" in str(fault) else "nothing was sent"
        raise ConfigurationError(str(fault), hint=hint) from fault


def _pairs(option: str, given: Iterable[str], sign: str, example: str) -> Iterator[tuple[str, str]]:
    for pair in given:
        name, found, value = pair.partition(sign)
        if not (found and name.strip()):  # it may be a secret that lacks its name
            raise ConfigurationError(f"{option}: one has no {sign!r} in it", hint=f"such as {option} {example}")
        yield name.strip(), value.strip()


def _cookies(lines: Iterable[str]) -> Iterator[str]:
    """Single cookies, also of a header that was copied from a browser.

    Raises:
        ConfigurationError: it is the file in which browsers and curl keep those of all sites.
    """
    for line in lines:
        if "\t" in line:
            raise ConfigurationError(
                "--cookie: a file with the cookies of all sites isn't read",
                hint="copy the header Cookie of one request from the browser's developer tools",
            )
        yield from filter(str.strip, _HEADER.sub("", line).split(";"))


def _lines(option: str, given: Iterable[str]) -> Iterator[str]:
    for text in given:
        if text.startswith("@"):
            yield from filter(str.strip, _read(option, text).decode("utf-8", "replace").splitlines())
        else:
            yield text


def _read(option: str, text: str) -> bytes:
    """A value as it was given, or of the file that it names."""
    if not text.startswith("@"):
        return text.encode()
    try:
        return Path(text[1:]).read_bytes()
    except OSError as fault:
        raise ConfigurationError(f"{option} {text}: {fault.strerror}") from fault
