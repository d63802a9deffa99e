"""Detection of login pages that a site serves in place of the requested page.

A password field alone proves nothing: many sites have a login box on every page. This runs outside the parser process,
so it uses regular expressions that take linear time instead of an HTML parser.
"""

from __future__ import annotations

import html
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from swarm.content.credentials import find_session_credential
from swarm.content.manifest import ResponseHead
from swarm.system.net.urls import BASIC_AUTHENTICATION
from swarm.system.text.patterns import compile_lazily
from swarm.wire import RequestOptions

#: The failure reason of a page that is behind a login.
LOGIN_REQUIRED: Final = "login_required"
UNVERIFIED_CAUSE: Final = "the login could not be verified, so the rows may be those that guests see"
UNVERIFIED_REMEDY: Final = "use --login-check SELECTOR, with an element that only members see"
#: The failure reason of a task whose job could not log in.
LOGIN_FAILED: Final = "login_failed"
#: The failure reason of a page that was fetched after the job's session had ended for good.
SESSION_LOST: Final = "session_lost"
#: Only the start of a page is searched.
MAX_SCANNED_BYTES: Final = 512 * 1024
#: A page with more text than this has content of its own, whatever its heading says.
MAX_TEXT_CHARS: Final = 2_000

_LOG_IN: Final = (
    r"(?:(?:log|sign)[ _-]?[io]n|anmeld(?:en|ung)|connexion|se[ -]connecter|iniciar[ -]sesi[oó]n|accedi|entrar|inloggen"
    r"|logowanie|вход|войти|ログイン|登录|로그인)"
)
_LOGIN_URL: Final = compile_lazily(
    rf"[/=:](?:(?:wp-|user)?{_LOG_IN}|authenticate)(?:\.\w+)?/?(?:$|[?&;])", re.IGNORECASE
)
#: Matches "Please sign in" and "Log in | Shop", but not "How to log in" or "Login problems".
_LOGIN_HEADING: Final = compile_lazily(
    rf"(?:^|[^\w\s] )(?:\w+ )?(?:{_LOG_IN}|session expired)(?:$| ?[^\w\s]| (?:to|required|again)\b)", re.IGNORECASE
)
#: Matches a heading that only denies access. It must be the whole heading, unlike "Fixing permission denied errors".
_DENIAL_HEADING: Final = compile_lazily(
    r"(?:40[13]\W*)?(?:(?:access|permission) denied|forbidden|(?:not |un)authori[sz]ed|(?:zugang|zugriff) verweigert"
    r"|(?:accès|autorisation) refusée?|(?:acceso|permiso) denegado|accesso negato|acesso negado|permissão negada"
    r"|toegang geweigerd|brak dostępu|доступ запрещ[её]н|アクセスが拒否されました|拒绝(?:访问|授权)|권한 거절)\W*"
)
_INPUT: Final = compile_lazily(rb"<input\b[^<>]*")
_IS_PASSWORD: Final = compile_lazily(rb"""\stype\s*=\s*["']?password\b""")
_HEADING: Final = compile_lazily(r"<(title|h1|h2)\b[^<>]*>(.*?)(?:</\1|\Z)", re.DOTALL)
_FORM: Final = compile_lazily(r"<form\b.*?(?:</form>|\Z)", re.DOTALL)
_BOILERPLATE: Final = compile_lazily(
    r"<(script|style|svg|template|nav|aside|dialog|footer)\b.*?(?:</\1>|\Z)", re.DOTALL
)
_TAG: Final = compile_lazily(r"<[^<>]*>")
#: The detail of an outcome whose page has a login form although the request had credentials.
SHOWS_LOGIN_FORM: Final = "shows a login form"
#: Suffix of the request digest in a task's spec if the request has no credentials. It outlives the request's secrets.
ANONYMOUS: Final = "-anonymous"
_BASIC_CHALLENGE: Final = compile_lazily(r"^www-authenticate:.*\bbasic\b", re.IGNORECASE | re.MULTILINE)
_PERMANENT_REDIRECT: Final = compile_lazily(r"\S+ 30[18]\b")


def has_login_form(body: bytes) -> bool:
    """Return whether a form asks for one existing password. Sign-up and password-change forms ask for a new one."""
    page = body[:MAX_SCANNED_BYTES].lower()
    if b"password" not in page:
        return False
    for form in page.split(b"<form"):
        passwords = [tag for tag in _INPUT.findall(form) if _IS_PASSWORD.search(tag)]
        if len(passwords) == 1 and b"new-password" not in passwords[0]:
            return True
    return False


def is_login_page(body: bytes, charset: str | None) -> bool:
    """Return whether a login form is the main content of a page."""
    if not has_login_form(body):
        return False
    page = _BOILERPLATE.sub(" ", body[:MAX_SCANNED_BYTES].decode(charset or "utf-8", "replace").lower())
    if len(_extract_text(page)) > MAX_TEXT_CHARS:
        return False
    headings: dict[str, list[bool]] = {}
    for tag, content in _HEADING.findall(page):
        text = _extract_text(content)
        if tag != "h2" and _DENIAL_HEADING.fullmatch(text):
            return True
        headings.setdefault(tag, []).append(bool(_LOGIN_HEADING.search(text)))
    is_bare_form = not _extract_text(_HEADING.sub(" ", _FORM.sub(" ", page)))
    return any(headings.get("title", ())) or all(headings.get("h1") or [is_bare_form, *headings.get("h2", ())])


def is_login_url(url: str) -> bool:
    """Return whether a URL looks like that of a login page, such as ``/users/sign_in`` or ``/?do=login``."""
    parts = urlsplit(url)
    return bool(_LOGIN_URL.search(unquote(f"{parts.path}?{parts.query}")))


def has_return_url(target: str, url: str) -> bool:
    """Return whether a redirect target carries the requested URL in its query, as in ``/auth?next=/orders/3``."""
    path = unquote(urlsplit(url).path)
    return any(unquote(value).partition("?")[0].endswith(path) for _, value in parse_qsl(urlsplit(target).query))


def _extract_text(markup: str) -> str:
    return " ".join(html.unescape(_TAG.sub(" ", markup)).split())


def has_credentials(request: RequestOptions | None) -> bool:
    """Check whether a job's requests carry cookies, a login, or a header that may authenticate them."""
    return request is not None and find_session_credential(request) is not None


def suggest_authorization(status: int, head: str) -> str:
    """Return the end of an error message for a response that asks for Basic authentication, or else ""."""
    return f"; {BASIC_AUTHENTICATION}" if status == 401 and _BASIC_CHALLENGE.search(head) else ""


def is_moved(responses: Sequence[ResponseHead]) -> bool:
    """Check whether a chain of responses has only permanent redirects, which a login prompt would not use."""
    return len(responses) > 1 and all(_PERMANENT_REDIRECT.match(response.head) for response in responses[:-1])
