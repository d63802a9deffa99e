"""The HTTP request options of ``try``, ``submit`` and ``crawl``.

Values can be read from a file with ``@FILE``, because other users of the machine can see the command line.
"""

from __future__ import annotations

import functools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from swarm.apps.crawler.extract.parse import check_selectors
from swarm.apps.crawler.jobs.options import options_of
from swarm.cli.base import print_notice, print_warning
from swarm.cli.flags import add_flags
from swarm.cli.options.cookie_jar import is_cookie_jar, read_cookie_jar, select_cookies
from swarm.client.jobs.limits import check_limit
from swarm.client.jobs.option_types import Part
from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.net.urls import host_of, with_scheme
from swarm.system.text.decoding import decode_text
from swarm.wire import RequestOptions
from swarm.wire.fetching import MAX_BODY_BYTES

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

#: Header names that suggest credentials.
_SECRET: Final = re.compile("auth|key|token|secret|session", re.IGNORECASE)

#: What a shell or a ``.env`` file would remove from a value.
_SUSPECT_PARTS: Final = (
    (r"""^\s*(["']).*\1\s*(?:#.*)?$""", "its quotes"),
    (r"^\s|\s$", "the spaces around it"),
    (r"\s#", "the comment after it"),
)

_COOKIE_PREFIX: Final = re.compile(r"^\s*cookie:", re.IGNORECASE)
#: Headers whose value is not a list, so that two values cannot be joined.
_SINGLE_HEADER: Final = re.compile(f"content-type|origin|referer|{_SECRET.pattern}", re.IGNORECASE)


class RequestArguments(NamedTuple):
    """The values of the request options, before their files are read."""

    headers: tuple[str, ...] = ()
    cookies: tuple[str, ...] = ()
    proxy: str | None = None
    no_cookie_jar: bool = False
    method: str | None = None
    body: str | None = None
    login: str | None = None
    login_fields: tuple[str, ...] = ()
    body_raw: str | None = None
    login_check: str | None = None

    def for_urls(self, urls: Callable[[], Iterable[str]]) -> RequestOptions | None:
        """Build the options for a job's URLs, or return None if no option is set.

        Args:
            urls: Returns the URLs, which may not fit in memory.

        Raises:
            ConfigurationError: A value is invalid, or credentials would be sent to more than one site.
        """
        if not any(self) and self.body is None and self.body_raw is None:
            return None
        request = self._build(next(iter(urls()), ""))
        check_one_site(request, urls())
        return request

    def _build(self, url: str) -> RequestOptions:
        from swarm.content.request_options import read_options

        headers, cookie_headers = _read_headers(self.headers)
        cookies = _parse_cookies([*_read_cookie_files(self.cookies, url), *cookie_headers])
        body = self._read_body()
        values: dict[str, Any] = {
            "method": self.method or ("GET" if body is None else "POST"),
            "headers": headers,
            "cookies": cookies,
            "body": body or b"",
            "proxy": _read_value("--proxy", self.proxy).decode().strip() if self.proxy else None,
            "cookie_jar": not self.no_cookie_jar,
            "login": self._read_login(),
        }
        if len(values["body"]) > MAX_BODY_BYTES:
            raise ConfigurationError(f"--body can be at most {MAX_BODY_BYTES} bytes long", hint="nothing was sent")
        for field in ("headers", "cookies", "proxy"):
            check_limit(f"--{field.removesuffix('s')}", values[field], RequestOptions, field, hint="nothing was sent")
        try:
            return read_options(values)
        except MalformedInput as exc:
            hint = "use --contact to identify yourself" if "User-Agent" in str(exc) else "nothing was sent"
            raise ConfigurationError(str(exc), hint=hint) from exc

    def _read_body(self) -> bytes | None:
        if self.body_raw is None:
            return None if self.body is None else _read_value("--body", self.body)
        if self.body is not None:
            raise ConfigurationError("--body cannot be used with --body-raw", hint="nothing was sent")
        return self.body_raw.encode()

    def _read_login(self) -> dict[str, Any] | None:
        if not (self.login or self.login_fields or self.login_check):
            return None
        if not (self.login and self.login_fields):
            raise ConfigurationError(
                "--login and --login-field must be used together"
                if self.login or self.login_fields
                else "--login-check requires --login and --login-field",
                hint="example: --login https://shop.example/login --login-field user=me --login-field password=@FILE",
            )
        fields = dict(pair for text in self.login_fields for pair in _read_login_fields(text))
        if self.login_check:
            _check_selector(self.login_check)
        url = self.login if "://" in self.login else with_scheme(self.login)
        return {"url": url, "fields": fields, "check": self.login_check}


def request_options(*, has_body: bool) -> Callable[[Decorated], Callable[..., Any]]:
    """Add the request options, and pass them to the command as ``request_arguments``.

    Args:
        has_body: Also add ``--method`` and ``--body``.
    """

    def decorate(command: Decorated) -> Callable[..., Any]:
        @functools.wraps(command)
        def with_request(**options: Any) -> Any:
            values = {name: options.pop(name) for name in RequestArguments._fields if name in options}
            return command(request_arguments=RequestArguments(**values), **options)

        return add_flags(options_of("submit" if has_body else "crawl", Part.REQUEST))(with_request)

    return decorate


def check_one_site(request: RequestOptions | None, urls: Iterable[str]) -> None:
    """Raise ``ConfigurationError`` if credentials would be sent to more than one site."""
    if request is None or not (request.cookies or request.login or any(map(_SECRET.search, request.headers))):
        return
    sites = {host_of(url).removeprefix("www.") for url in urls}
    if len(sites) > 1:
        first, second, *_ = sorted(sites)
        raise ConfigurationError(
            f"credentials can be sent to only one site, but the URLs span {len(sites)}: {first}, {second}"
            + (", …" if len(sites) > 2 else ""),
            hint="nothing was sent; run a separate command for each site",
        )


def _check_selector(selector: str) -> None:
    try:
        check_selectors({"--login-check": selector})
    except MalformedInput as exc:
        raise ConfigurationError(str(exc), hint="example: --login-check a.logout") from exc


def _read_login_fields(text: str) -> Iterator[tuple[str, str]]:
    """Yield the names and values of one ``--login-field``. Values are not stripped: a password may end in a space."""
    for line in filter(str.strip, _read_lines("--login-field", text)):
        ((name, _),) = _split_pairs("--login-field", [line], "=", "password=@FILE")
        value = line.partition("=")[2]
        is_from_file = text.startswith("@") or value.startswith("@")
        if value.startswith("@") and not text.startswith("@"):
            if not Path(value[1:]).exists():  # do not print the value, which may be a password
                raise ConfigurationError(
                    f"--login-field {name}=@…: no such file", hint="put a value that starts with @ in a file"
                )
            value = next(iter(_read_lines("--login-field", value)), "")
        for pattern, part in _SUSPECT_PARTS if is_from_file else ():
            if re.search(pattern, value):  # a failed login is not repeated, so the user should know beforehand
                print_warning(f"--login-field {name}: the value is sent as written, with {part}")
        yield name, value


def _read_headers(values: Iterable[str]) -> tuple[dict[str, str], list[str]]:
    """Return the ``--header`` values by name, with repeated ones joined, and those of ``Cookie`` separately."""
    lines = (line for text in values for line in _drop_comments(_read_lines("--header", text)))
    spellings: dict[str, str] = {}
    headers: dict[str, str] = {}
    cookies = []
    for spelling, value in _split_pairs("--header", lines, ":", "'Accept-Language: de'"):
        name = spellings.setdefault(spelling.lower(), spelling)
        if name.lower() == "cookie":
            cookies.append(value)
        elif headers.setdefault(name, value) != value:
            if _SINGLE_HEADER.search(name):
                raise ConfigurationError(f"--header {name} has two values", hint="remove one; nothing was sent")
            headers[name] += f", {value}"
    return headers, cookies


def _drop_comments(lines: Iterable[str]) -> list[str]:
    return [line for line in lines if line.strip() and not line.lstrip().startswith("#")]


def _read_cookie_files(values: Iterable[str], url: str) -> Iterator[str]:
    """Yield the ``--cookie`` values, with each file replaced by its lines or, for a cookie jar, the site's cookies."""
    for text in values:
        lines, source = _read_lines("--cookie", text), text if text.startswith("@") else "value"
        if not "".join(lines).strip():
            print_warning(f"--cookie {source} is empty")
        yield from _read_jar(lines, url, source=source) if is_cookie_jar(lines) else _drop_comments(lines)


def _read_jar(lines: Sequence[str], url: str, *, source: str) -> Iterator[str]:
    from swarm.content.request_options import read_options

    cookies, omitted = select_cookies(list(read_cookie_jar(lines, source=source)), url, now=time.time())
    reasons = ", ".join(f"{count} {reason}" for reason, count in omitted.most_common())
    if not cookies:
        raise ConfigurationError(
            f"--cookie {source} has no cookies for {url}" + (f" (skipped {reasons})" if reasons else ""),
            hint="log in again and save the cookies; nothing was sent",
        )
    if reasons:
        print_notice(f"--cookie {source}: using {len(cookies)}, skipped {reasons}")
    for name, value in cookies.items():
        try:
            read_options({"cookies": {name: value}})
        except MalformedInput as exc:
            raise ConfigurationError(f"--cookie {source}: {exc}", hint="delete it from the file") from exc
        yield f"{name}={value}"


def _split_pairs(option: str, pairs: Iterable[str], separator: str, example: str) -> Iterator[tuple[str, str]]:
    for pair in pairs:
        name, found, value = pair.partition(separator)
        if not (found and name.strip()):  # do not print the value, which may be a secret
            raise ConfigurationError(
                f"{option}: expected a name and a value separated by {separator!r}", hint=f"example: {option} {example}"
            )
        yield name.strip(), value.strip()


def _parse_cookies(lines: Iterable[str]) -> dict[str, str]:
    """Return the cookies of ``Cookie`` headers by name. As in a browser, one without ``=`` has an empty name."""
    cookies: dict[str, str] = {}
    for line in lines:
        for pair in filter(str.strip, _COOKIE_PREFIX.sub("", line).split(";")):
            name, value = map(str.strip, pair.split("=", 1) if "=" in pair else ("", pair))
            if cookies.setdefault(name, value) != value:  # browsers list the most specific cookie first
                label = f"for {name!r}" if name else "without a name"
                print_notice(f"--cookie: using the first of the values {label}")
    if cookies.keys() == {""}:  # probably a value without its name, or a file without its @
        raise ConfigurationError(
            "--cookie: expected a name and a value separated by '='",
            hint="example: --cookie session=4f2a, or --cookie @FILE",
        )
    return cookies


def _read_lines(option: str, text: str) -> list[str]:
    """Return an option's value, or the file's lines for ``@FILE``."""
    if not text.startswith("@"):
        return [text]
    return decode_text(_read_value(option, text)).splitlines()


def _read_value(option: str, text: str) -> bytes:
    """Return an option's value, or the file's contents for ``@FILE``."""
    if not text.startswith("@"):
        return text.encode()
    try:
        return Path(text[1:]).read_bytes()
    except OSError as exc:
        raise ConfigurationError(f"{option} {text}: {exc.strerror}") from exc
