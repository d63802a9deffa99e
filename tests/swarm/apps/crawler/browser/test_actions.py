from __future__ import annotations

import struct

import pytest

from harness.sites import open_site, reply
from tests.swarm.apps.crawler.browser.harness import open_renderer, page, select

pytestmark = pytest.mark.browser

LIST = """
let count = 0;
const load = () => get('/items').then(() => { for (let i = 0; i < 10; i++) show(`item ${++count}`) });
"""
TALL = "<style>p { height: 200px; margin: 0 }</style>"


async def test_scrolling_stops_at_the_end_or_at_the_limit():
    source = f"""{LIST} load().then(() =>
        new IntersectionObserver(([end]) => end.isIntersecting && count < 30 && load())
            .observe(document.querySelector('hr')))"""
    panel = f"""{LIST} load(); const main = document.querySelector('main');
        main.style = 'height: 500px; overflow: auto';
        main.onscroll = () => main.scrollTop + 501 > main.scrollHeight && count < 20 &&
            load().then(() => history.replaceState(null, '', '/panel/2'))"""
    pages = {"/": page(source, f"{TALL}<hr>"), "/panel": page(panel, TALL), "/items": reply(b"[]")}
    with open_site(pages) as site:
        async with open_renderer() as renderer:
            whole = await renderer.render(f"{site.url}/", scroll=9)
            inner = await renderer.render(f"{site.url}/panel", scroll=9)
            limited = await renderer.render(f"{site.url}/", scroll=1)

    assert (len(select(whole)), whole.warnings) == (30, ())
    assert (len(select(inner)), inner.warnings, inner.url) == (20, (), f"{site.url}/panel")
    assert (len(select(limited)), limited.warnings, limited.is_limited) == (20, (), True)


async def test_scrolling_waits_for_a_page_that_polls_its_position():
    source = f"""{LIST} load(); let hasScrolled = false; onscroll = () => {{ hasScrolled = true }};
        clearInterval(setInterval(() => {{}}, 100));
        setInterval(() => {{ if (hasScrolled && count < 30) load(); hasScrolled = false }}, 500)"""
    with open_site({"/": page(source, TALL), "/items": reply(b"[]")}) as site:
        async with open_renderer() as renderer:
            rendered = await renderer.render(f"{site.url}/", scroll=9)

    assert (len(select(rendered)), rendered.warnings) == (30, ())


async def test_grid_that_has_failed_or_draws_only_some_rows_is_reported():
    grid = "<div aria-rowcount={}><p aria-rowindex=1>a<p aria-rowindex=2>b</div>"
    empty = "<table><tr><th>Name<th>Price<tr><td role=alert>No records</table>"
    failed = "<table><tr><td>Tea<td>5<tr><td role=alert>An error happened</table>"
    with open_site({"/": page(html=grid.format(50) + grid.format(2) + grid.format(-1) + empty + failed)}) as site:
        async with open_renderer() as renderer:
            rendered = await renderer.render(f"{site.url}/")

    assert rendered.warnings == (
        "a table shows an alert below its rows: An error happened",
        "a grid has 48 more rows than it displays; load them with --scroll N, or with --click for a Next button",
    )


async def test_clicking_loads_everything_or_says_why_not():
    button = "<button>More</button>"
    prefix = f"{LIST} load(); const more = document.querySelector('button');"
    pages = {
        "/": page(f"{prefix} more.onclick = () => load().then(() => {{ more.hidden = count == 60 }})", button),
        "/endless": page(f"{prefix} more.onclick = load", button),
        "/link": page(f"{LIST} load()", "<a href=/page/2><button>More</button></a>"),
        "/items": reply(b"[]"),
    }
    with open_site(pages) as site:
        async with open_renderer() as renderer:
            whole, endless, link = [
                await renderer.render(site.url + path, click="button") for path in ("/", "/endless", "/link")
            ]
            limited = await renderer.render(f"{site.url}/", click="button", max_clicks=1)
            absent = await renderer.render(f"{site.url}/", click=".more", expects_click=True)

    assert (len(select(whole)), whole.warnings) == (60, ())
    assert (len(select(limited)), limited.warnings, limited.is_limited) == (20, (), True)
    assert endless.warnings == ("'button' could still be clicked after 20 clicks; raise --max-clicks to load more",)
    assert absent.warnings == ("nothing was clicked, because no visible element matches '.more'; check --click",)
    assert (len(select(link)), link.url) == (10, f"{site.url}/link")
    assert f"kept from leaving for {site.url}/page/2" in link.warnings[0]


async def test_screenshot_shows_the_whole_page_with_its_images():
    html = (
        "<style>body { margin: 0; padding-top: 9000px }</style><img src=/logo.svg loading=lazy><img src=/missing.png>"
    )
    logo = reply(b'<svg xmlns="http://www.w3.org/2000/svg" width="40"/>', headers={"Content-Type": "image/svg+xml"})
    with open_site(
        {"/": page("document.images[0].onload = (event) => show(event.target.width)", html), "/logo.svg": logo}
    ) as site:
        async with open_renderer() as renderer:
            rendered = await renderer.render(f"{site.url}/", screenshot=True)

    assert rendered.screenshot.startswith(b"\x89PNG")
    assert struct.unpack(">II", rendered.screenshot[16:24])[0] == 1280
    assert struct.unpack(">II", rendered.screenshot[16:24])[1] > 9000
    assert select(rendered) == ["40"]
    assert rendered.warnings == (f"the screenshot lacks {site.url}/missing.png (http_4xx)",)
