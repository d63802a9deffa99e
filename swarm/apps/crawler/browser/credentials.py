"""The job's headers and cookies in a browser.

The browser starts each page with the job's cookies, and decides which of them a request carries. Cookies that sites set
in responses also go to the job's jar. Those that scripts set last only for the page.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarm.apps.crawler.browser.connection import Message
from swarm.apps.crawler.web.cookie_rules import DOTLESS_SUFFIX
from swarm.apps.crawler.web.cookies import Cookies, is_http_only
from swarm.apps.crawler.web.own_request import is_same_site
from swarm.content.request_options import is_reserved_header
from swarm.wire import RequestOptions

#: These describe the job's own request, not those of scripts.
_DOCUMENT_HEADERS: Final = frozenset({"accept", "content-type", "origin", "referer"})


def build_headers(headers: Mapping[str, str], job_headers: Mapping[str, str]) -> dict[str, str]:
    """Merge the headers of a browser's request with those of the job."""
    merged = {name.lower(): (name, value) for name, value in headers.items()}
    for name, value in job_headers.items():
        if name.lower() not in _DOCUMENT_HEADERS:
            merged[name.lower()] = (name, value)
    return {name: value for name, value in merged.values() if not is_reserved_header(name, is_exchange=True)}


def list_cookies(url: str, jar: Cookies | None, options: RequestOptions, task_url: str) -> list[Message]:
    """Return the cookies for a page at ``url``, as parameters of ``Storage.setCookies``."""
    cookies: list[Message] = []
    if is_job_site(url, options, task_url):
        in_jar = {pair.partition("=")[0] for line in (jar.headers_for(url) if jar else ()) for pair in line.split("; ")}
        cookies += (
            {"name": name, "value": value, "url": url, "path": "/"}
            for name, value in options.cookies.items()
            if name not in in_jar
        )
    for cookie in jar.list_unexpired() if jar else ():
        domain = cookie.domain
        if domain.count(".") == 1 and f"//{domain}" not in url:
            domain = domain.removesuffix(DOTLESS_SUFFIX)
        cookies.append(
            {
                "name": "" if cookie.value is None else cookie.name,
                "value": cookie.name if cookie.value is None else cookie.value,
                "domain": domain,
                "path": cookie.path,
                "secure": cookie.secure,
                "httpOnly": is_http_only(cookie),
            }
        )
    return cookies


def is_job_site(url: str, options: RequestOptions, task_url: str) -> bool:
    """Return whether a URL may receive the job's headers and cookies."""
    return any(is_same_site(site, url) for site in options.sites or (task_url,))
