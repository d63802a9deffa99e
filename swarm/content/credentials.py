"""The definition of the credentials in a job's request options."""

from __future__ import annotations

import re
from typing import Final

from swarm.system.text.patterns import compile_lazily
from swarm.wire import RequestOptions

#: The headers that only describe a request, or select a language or a region. A site may use any other name for a key.
_PUBLIC_HEADER: Final = compile_lazily(
    r"accept.*|cache-control|connection|content-(?:encoding|language|length|type)|dnt|from|if-.*|origin|pragma|priority"
    r"|range|referer|sec-(?:ch|fetch|gpc).*|te|upgrade-insecure-requests|user-agent|x-requested-with"
    r"|(?:x-)?(?:country|currency|lang|language|locale|region|timezone)(?:-code)?",
    re.IGNORECASE,
)
#: A field that has a password or a key, in a URL-encoded form, a JSON object or a multipart form.
_SECRET_FIELD: Final = compile_lazily(
    rb"(password|passwd|pwd|(?<![a-z])(?:pass|pw)|secret|api[_-]?key|(?:access|auth|refresh)_?token)(?:%5D|\])?"
    rb'(?:=[^&]|"\s*:\s*"[^"]|"\r\n\r\n[^\r])',
    re.IGNORECASE,
)


def find_credential(request: RequestOptions | None) -> str | None:
    """Describe a credential for a site or a proxy that these options give a worker, without its value."""
    if request is None:
        return None
    if "@" in (request.proxy or ""):
        return "the proxy's password"
    if field := _SECRET_FIELD.search(request.body):
        return f"the body's {field[1].decode()} field"
    return find_session_credential(request)


def find_session_credential(request: RequestOptions) -> str | None:
    """Describe a login, a cookie or a header that may authenticate each request to the site."""
    if request.login:
        return "the login"
    if request.cookies:
        return "a cookie"
    return next((f"the {name} header" for name in request.headers if not _PUBLIC_HEADER.fullmatch(name)), None)
