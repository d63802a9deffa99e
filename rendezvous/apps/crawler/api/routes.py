"""The crawler's routes."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import OWNERS, WORKERS, Query, Route
from rendezvous.api.spec.error_codes import NOT_HELD
from rendezvous.apps.crawler.api import cookies, crawls, fields, reports, robots, signing_keys
from rendezvous.apps.crawler.api.key_directory import DIRECTORY_TYPE
from swarm.model import RefusalCode
from swarm.system.net.urls import MAX_URL_CHARACTERS
from swarm.wire import MAX_POLL_BYTES

_ROBOTS_ERRORS: Final = (RefusalCode.HOST_BUSY, RefusalCode.ROBOTS_UNAVAILABLE)

ROUTES: Final = (
    # Public
    Route(
        "GET",
        "/.well-known/http-message-signatures-directory",
        signing_keys.directory,
        media=DIRECTORY_TYPE,
        errors=(RefusalCode.LEDGER_UNAVAILABLE, RefusalCode.NOT_FOUND),
    ),
    # Requesters
    Route("GET", "/v1/jobs/{id}/report", reports.report, roles=OWNERS),
    Route("GET", "/v1/jobs/{id}/fields", fields.fields, roles=OWNERS),
    Route(
        "POST",
        "/v1/jobs/{id}/fields",
        fields.end_warnings,
        roles=OWNERS,
        example={"fields": ["price"], "how": "repaired"},
    ),
    Route(
        "POST",
        "/v1/jobs/{id}/rules",
        crawls.change_rules,
        roles=OWNERS,
        example={"start": ["https://example.com/"], "exclude": ["*/calendar/*"], "max_pages": 5_000},
        errors=(RefusalCode.BAD_URL,),
    ),
    Route(
        "GET",
        "/v1/addresses",
        crawls.address,
        roles=OWNERS,
        queries=(
            Query(name="url", help="The URL to find.", required=True, max_characters=MAX_URL_CHARACTERS, format="uri"),
            Query(name="job", help="Search only the crawl with this job ID."),
        ),
        errors=(RefusalCode.NOT_FOUND,),
    ),
    # Workers
    Route(
        "POST",
        "/v1/tasks/{id}/session",
        cookies.login_session,
        roles=WORKERS,
        example={"fence": 4711, "expired": 1},
        errors=NOT_HELD,
    ),
    Route(
        "POST",
        "/v1/tasks/{id}/cookies",
        cookies.save_cookies,
        roles=WORKERS,
        max_body_bytes=MAX_POLL_BYTES,
        example={
            "fence": 1,
            "cookies": [{"name": "region", "value": "eu", "domain": "example.com", "path": "/", "max_age_s": 3600}],
        },
        errors=NOT_HELD,
    ),
    Route(
        "GET",
        "/v1/robots",
        robots.robots,
        roles=WORKERS,
        queries=(
            Query(name="origin", help="The site's origin, such as https://example.com.", required=True, format="uri"),
        ),
        errors=_ROBOTS_ERRORS,
    ),
    Route(
        "POST",
        "/v1/robots",
        robots.proxied_robots,
        roles=WORKERS,
        example={"origin": "https://example.com", "proxy": "http://proxy.example:3128"},
        errors=_ROBOTS_ERRORS,
    ),
    Route(
        "POST",
        "/v1/robots/batch",
        robots.robots_batch,
        roles=WORKERS,
        max_body_bytes=MAX_POLL_BYTES,
        example={"origins": ["https://example.com", "https://example.org"]},
    ),
    Route(
        "PUT",
        "/v1/signing-key",
        signing_keys.keep,
        roles=WORKERS,
        example={"key": "A" * 43 + "=", "created": 1767225600, "expires": 1767312000, "signature": "A" * 86 + "=="},
        errors=(RefusalCode.NOT_FOUND, RefusalCode.SIGNATURE_INVALID),
    ),
)
