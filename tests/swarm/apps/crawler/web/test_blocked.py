from __future__ import annotations

import pytest

from swarm.apps.crawler.web.blocked import why_blocked

PAGE = b"<!doctype html><h1>Tea</h1>" + b"<p>Leaves of many kinds.</p>" * 100
JS_DETECTIONS = b'<script src="/cdn-cgi/challenge-platform/scripts/jsd/main.js"></script>'


@pytest.mark.parametrize(
    ("status", "headers", "body"),
    [
        (429, {}, PAGE),
        (403, {"cf-mitigated": "challenge"}, b""),
        (503, {}, b"<script>window._cf_chl_opt={}</script>"),
        (202, {"x-amzn-waf-action": "challenge"}, b""),
        (405, {"x-amzn-waf-action": "Captcha"}, b""),
        (403, {"x-vercel-mitigated": "deny"}, b""),
        (403, {"x-datadome": "protected"}, b'<script src="https://ct.captcha-delivery.com/c.js"></script>'),
        (403, {"x-datadome": "protected", "x-dd-b": "1"}, b"{}"),
        (200, {}, b'<h1>Wait</h1><script id="anubis_challenge" type="application/json">{}</script>'),
        (403, {}, b'<div id="px-captcha"></div>'),
        (200, {}, b"<iframe>Request unsuccessful. Incapsula incident ID: 7-7</iframe>"),
    ],
)
def test_a_challenge_in_place_of_the_page_is_a_block(status: int, headers: dict[str, str], body: bytes) -> None:
    assert why_blocked(status, headers, body)


@pytest.mark.parametrize(
    ("status", "headers", "body"),
    [
        (200, {"x-datadome": "protected", "server": "cloudflare", "cf-ray": "7"}, PAGE),
        (200, {}, PAGE + JS_DETECTIONS),
        (404, {"x-datadome": "protected"}, PAGE + JS_DETECTIONS),
        (503, {"server": "cloudflare"}, b"<h1>Back soon</h1>" + JS_DETECTIONS),
        (403, {"cf-mitigated": "no"}, PAGE + JS_DETECTIONS),
        (200, {}, PAGE + b'<script src="/_Incapsula_Resource?SWJIYLWA=7"></script>'),
        (503, {}, b'<h1>Back soon</h1><script src="/_Incapsula_Resource?SWJIYLWA=7"></script>'),
        (200, {}, PAGE + b'<code>&lt;script id="anubis_challenge"&gt;</code>'),
        (200, {}, PAGE + b"What does 'Incapsula incident ID' mean?"),
        (200, {"x-amzn-waf-action": "allow"}, PAGE),
    ],
)
def test_ordinary_page_behind_a_protection_service_is_not_a_block(
    status: int, headers: dict[str, str], body: bytes
) -> None:
    assert why_blocked(status, headers, body) is None
