"""Tests of selector previews."""

from __future__ import annotations

import pytest

from harness.sites import open_site, reply
from rendezvous.apps.crawler.preview import Preview, Previews

PAGES = {
    "/robots.txt": reply(b"User-agent: *\nDisallow: /private"),
    "/": reply(b"<h1>Tea</h1><ul><li>green<li>black</ul>", headers={"Content-Type": "text/html"}),
}


@pytest.mark.slow
async def test_preview_returns_rows_and_warnings() -> None:
    previews = Previews(allow_private=True)
    with open_site(PAGES) as site:
        rows = await previews.make(f"{site.url}/", fields={"-kind": "text()"}, each="li")
        nothing = await previews.make(f"{site.url}/", fields={"title": "h2::text regex:T.a"})
        forbidden = await previews.make(f"{site.url}/private", fields={})
        refused = await Previews().make(f"{site.url}/", fields={})

    assert isinstance(rows, Preview)
    assert [row["-kind"] for row in rows.rows] == ["green", "black"]
    assert isinstance(nothing, Preview)
    assert nothing.remarks[-1] == "  a similar selector matches 'Tea': h1::text regex:T.a"
    assert isinstance(forbidden, Preview)
    assert "robots.txt" in forbidden.remarks[0]
    assert "/private" not in site.paths
    assert isinstance(refused, Preview)
    assert "loopback" in refused.remarks[0]
