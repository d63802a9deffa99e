"""Messages that control how pages are fetched: request options, cookies, signing keys and robots.txt."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta, field

from swarm.wire.base import Count, ErrorBody, Fence, Request, Response, Seconds, Url

#: Per batch of robots.txt lookups.
MAX_ROBOTS_ORIGINS: Final = 256
#: Chrome's limit per domain.
MAX_COOKIES: Final = 180
#: Longer than any job. Also the lifetime of a session cookie.
MAX_COOKIE_AGE_S: Final = 365 * 86_400
#: The limit on a request's body, and the higher one for an exchange.
MAX_BODY_BYTES: Final = 64 * 1024
MAX_EXCHANGE_BODY_BYTES: Final = 1024 * 1024
#: Any short string, because an invalid origin gets its own error instead of failing its batch.
_Origin = Annotated[str, Meta(max_length=512)]
_FormText = Annotated[str, Meta(max_length=4_096)]
#: Header characters other than the semicolon.
_CookieText = Annotated[str, Meta(max_length=4_096, pattern=r"^[\t\x20-\x3a\x3c-\x7e\x80-\xff]*$(?!\n)")]


class Cookie(Response, frozen=True, kw_only=True):
    """A cookie that a site set."""

    name: Annotated[str, Meta(max_length=256, pattern=r"^[\x20-\x3a\x3c-\x7e\x80-\xff]+$(?!\n)")]
    value: _CookieText | None
    #: With a leading dot, the cookie also applies to subdomains.
    domain: Annotated[str, Meta(min_length=1, max_length=260)]
    path: Annotated[str, Meta(max_length=1_024)]
    #: The remaining lifetime; 0 deletes the cookie.
    max_age_s: Seconds
    secure: bool = False
    #: The scripts of a rendered page cannot read it.
    http_only: bool = False

    def __repr__(self) -> str:
        return "Cookie(…)"


class CookieUpdate(Request, frozen=True):
    """The cookies that a site set or deleted under one lease."""

    fence: Fence
    cookies: Annotated[tuple[Cookie, ...], Meta(max_length=MAX_COOKIES)]


class CookiesSaved(Response, frozen=True):
    """The outcome of a ``CookieUpdate``."""

    #: The number of cookies that the jar's limits evicted or kept out.
    dropped: Count = 0


class LoginEvidence(Response, frozen=True, kw_only=True):
    """What a page has with a job's session, and lacks for guests."""

    url: Url
    #: ``check``, ``logout_link``, ``no_login_link``, ``open``, or the digest of a text.
    mark: _FormText
    #: The selector, if the mark is ``check``.
    check: _FormText | None = None
    login_url: Url
    #: A digest of the place in which only guests get a link to the login page.
    guest_place: _FormText = ""


class Login(Request, frozen=True):
    """A login form and the values to fill in. Only the root reads the values."""

    url: Url
    fields: Annotated[dict[_FormText, _FormText], Meta(max_length=32)] = {}
    #: In a grant, instead of the fields: the number of the session that its cookies belong to, or 0 if there is none.
    session: Count = 0
    #: A selector that matches only if the login has succeeded, on the job's first page or the page after the form.
    check: _FormText | None = None

    def __repr__(self) -> str:
        return "Login(…)"


class SessionRequest(Request, frozen=True):
    """A worker's request for a login session that is newer than the one numbered ``expired``."""

    fence: Fence
    expired: Count = 0


class LoginSession(Response, frozen=True, kw_only=True):
    """A job's login session, or the reason that it has none. The number is unchanged if the root kept the session."""

    number: Count = 0
    cookies: tuple[Cookie, ...] = ()
    error: str | None = None
    #: Set if the error is temporary.
    retry_after_s: Seconds | None = None
    evidence: LoginEvidence | None = None
    #: The User-Agent with which the session was opened.
    agent: str | None = None


class RequestOptions(Request, frozen=True):
    """The HTTP options for the requests of a job or a task.

    They may contain secrets, so the root returns them only to workers, as part of a grant.
    """

    #: Methods other than GET and POST require ``is_exchange``.
    method: Literal["GET", "POST", "HEAD", "PUT", "PATCH", "DELETE", "OPTIONS"] = "GET"
    headers: Annotated[dict[str, Annotated[str, Meta(max_length=8_192)]], Meta(max_length=32)] = {}
    cookies: Annotated[dict[str, Annotated[str, Meta(max_length=4_096)]], Meta(max_length=MAX_COOKIES)] = {}
    #: For POST only and up to 64 KiB, unless ``is_exchange`` is set.
    body: Annotated[bytes, Meta(max_length=MAX_EXCHANGE_BODY_BYTES)] = b""
    #: ``http://[user:password@]host:port``; all requests of the job go through it.
    proxy: Url | None = None
    #: One URL per site that may receive these options. Defaults to the site of the task's URL.
    sites: Annotated[tuple[Url, ...], Meta(max_length=100)] = ()
    #: Whether cookies that sites set are sent with the job's later requests.
    cookie_jar: bool = True
    #: For ``exchange`` tasks only: send one request exactly as given, without a cookie jar, and follow no redirect.
    is_exchange: bool = False
    #: Makes the root log in before the first page, and again when the session expires.
    login: Login | None = None

    def __repr__(self) -> str:
        return "RequestOptions(…)"


class SigningKey(Request, frozen=True):
    """The Ed25519 public key that a worker signs HTTP requests with, and its signature for the key directory."""

    key: Annotated[bytes, Meta(min_length=32, max_length=32)]
    #: The signature's validity period, in Unix seconds.
    created: Count
    expires: Count
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]


class ProxiedRobotsRequest(Request, frozen=True):
    """A worker's request for an origin's robots.txt, to be fetched through the proxy of one of its tasks."""

    origin: Url
    proxy: Url

    def __repr__(self) -> str:
        return f"ProxiedRobotsRequest({self.origin!r}, …)"


class RobotsAnswer(Response, frozen=True):
    """An origin's robots.txt rules. ``rules`` is a robots.txt reduced to the group that applies to the swarm."""

    origin: str
    rules: str
    fresh_s: Seconds
    crawl_delay_s: Seconds | None = None


#: The root downloads longer rules itself.
MAX_DOWNLOADED_RULES_CHARS: Final = 16 * 1024
_DownloadedRules = Annotated[str, Meta(max_length=MAX_DOWNLOADED_RULES_CHARS)]


class RobotsBatchRequest(Request, frozen=True):
    """A worker's request for the robots.txt rules of several origins."""

    origins: Annotated[tuple[_Origin, ...], Meta(min_length=1, max_length=MAX_ROBOTS_ORIGINS)]
    #: The worker offers to download the files of HTTPS origins.
    can_download: bool = False
    #: The rules of delegated origins, which must also be in ``origins``. Ignored unless the worker is trusted.
    downloaded: Annotated[dict[_Origin, _DownloadedRules], Meta(max_length=MAX_ROBOTS_ORIGINS)] = field(
        default_factory=dict
    )


class RobotsBatchResponse(Response, frozen=True):
    """Rules and errors by requested origin. Request an origin again if it appears in neither."""

    rules: dict[str, RobotsAnswer]
    errors: dict[str, ErrorBody]
    #: The origins whose files the worker should download. If it cannot, the root does so at the next request.
    delegated: tuple[str, ...] = ()
