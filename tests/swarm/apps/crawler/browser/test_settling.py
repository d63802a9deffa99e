from __future__ import annotations

import threading
from functools import partial

import pytest
import trio

from harness.sites import open_site, reply
from swarm.apps.crawler.browser.interception import MAX_THROTTLED_REQUESTS
from swarm.apps.crawler.web.gate import Gate
from swarm.model import Reason
from tests.swarm.apps.crawler.browser.harness import open_renderer, page, script, select

pytestmark = pytest.mark.browser


def slow(response):
    """Delay a response for longer than a page's quiet period."""

    def respond(_request):
        threading.Event().wait(0.4)
        return response

    return respond


SETTLING = {
    "slow": "get('/slow').then(show)",
    "chained": "get('/next').then(get).then(show)",
    "long-ids": "Promise.all([0, 1, 2, 3].map((n) => get(`/978000000000${n}`))).then((texts) => show(texts[3]))",
    "xhr": "const x = new XMLHttpRequest(); x.open('GET', '/slow'); x.onload = () => show(x.response); x.send()",
    "timer": "setTimeout(() => show('done'), 1500)",
    "nested-timers": "setTimeout(() => setTimeout(() => get('/slow').then(show), 300), 300)",
    "interval": "const id = setInterval(() => { clearInterval(id); show('done') }, 400)",
    "cancelled-timer": "clearTimeout(setTimeout(() => show('never'), 500)); show('done')",
    "polling": "show('done'); setInterval(() => get('/next?t=' + Date.now()), 60)",
    "polling-loop": "show('done'); (async () => { for (;;) await new Promise((wake) => setTimeout(wake, 50)) })()",
    "clock": "show('done'); setInterval(() => { document.title = Date.now() }, 20)",
    "worker": "new Worker('/worker.js').onmessage = (event) => show(event.data)",
    "frames": "let n = 0; (function draw() { if (++n == 30) show('done'); requestAnimationFrame(draw) })()",
    "import": "import('/module.js').then((module) => show(module.text))",
    "large-import": "setTimeout(() => import('/large.js').then((module) => show(module.text)), 50)",
    "redirect": "setTimeout(() => { location.href = '/target' }, 200)",
    "alert": "alert('hello'); confirm('sure?'); onbeforeunload = () => 'stay'; show('done')",
    "database": "indexedDB.open('shop').onsuccess = () => show('done')",
    "lazy": """document.body.insertAdjacentHTML('beforeend', '<hr style="margin-top: 4000px">');
        new IntersectionObserver(([entry]) => entry.isIntersecting && show('done'))
            .observe(document.querySelector('hr'))""",
}


async def test_pages_are_complete_without_a_selector():
    pages = {f"/page/{name}": page(source) for name, source in SETTLING.items()} | {
        "/slow": slow(reply(b"done")),
        "/next": reply(b"/slow"),
        **{f"/978000000000{n}": reply() for n in range(3)},
        "/9780000000003": slow(reply(b"done")),
        "/worker.js": script("fetch('/slow').then((response) => response.text()).then(postMessage)"),
        "/module.js": slow(script("export const text = 'done'")),
        "/large.js": script("export const text = 'done';" + "(function (a) { return a });" * 100_000),
        "/target": page("show('done')"),
    }
    results = {}

    async def render(name):
        rendered = await renderer.render(f"{site.url}/page/{name}")
        results[name] = (select(rendered), [warning for warning in rendered.warnings if "/next" not in warning])

    with open_site(pages) as site:
        async with open_renderer(max_tabs=2) as renderer, trio.open_nursery() as nursery:
            for name in SETTLING:
                nursery.start_soon(render, name)

    assert results == dict.fromkeys(SETTLING, (["done"], []))


async def test_time_limit_gives_a_warning_or_a_failure():
    class ClosedGate(Gate):
        async def enter(self, host, *, has_crawl_delay):
            await others_timed_out.wait()
            return lambda: None

    class QuotaGate(Gate):
        requests = 0

        async def enter(self, host, *, has_crawl_delay):
            self.requests += 1
            if self.requests > MAX_THROTTLED_REQUESTS:
                await trio.sleep_forever()
            return lambda: None

    finished, others_timed_out = threading.Event(), trio.Event()
    pages = {
        "/poll": lambda _request: finished.wait() and b"",
        "/long-poll": page("show('done'); get('/poll')"),
        "/throttled": page("get('/data').then(show)"),
        "/counting": page("(async () => { for (let n = 0; ; n++) await get(`/data?n=${n}`) })()"),
        "/data": reply(b"done"),
        "/empty": page("get('/private/items')"),
        "/blocking": page(html="<script src='/poll'></script>"),
    }
    results = {}

    async def record(name, function, **options):
        results[name] = await function(f"{site.url}/{name}", **options)

    with open_site(pages) as site:
        async with open_renderer(timeout_s=6, max_tabs=5) as renderer, trio.open_nursery() as outer:
            outer.start_soon(partial(record, "throttled", renderer.render, gate=ClosedGate()))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(record, "long-poll", renderer.render)
                nursery.start_soon(partial(record, "counting", renderer.render, gate=QuotaGate()))
                nursery.start_soon(record, "blocking", renderer.expect_failure)
                await record("empty", renderer.expect_failure, wait_for="main p")
            finished.set()
            others_timed_out.set()

    assert (select(results["throttled"]), results["throttled"].warnings) == (["done"], ())
    assert select(results["long-poll"]) == ["done"]
    assert f"the page did not settle within 6 s; it was waiting for {site.url}/poll" in results["long-poll"].warnings
    assert "did not settle" in results["counting"].warnings[0]
    assert results["long-poll"].failure.reason == results["blocking"].reason == "render_timeout"
    assert results["empty"].reason == Reason.SELECTOR_MISSING
    assert "nothing matched 'main p' within 6 s" in results["empty"].detail
    assert "robots.txt" in results["empty"].detail


async def test_uncaught_error_of_the_sites_own_script_is_a_warning():
    with open_site({"/ad.js": script("throw new Error('ad')")}) as other:
        pages = {
            "/thrown": page("show(1); throw new Error('no price')"),
            "/rejected": page("get('/data').then(() => { throw new Error('no price') })"),
            "/foreign": page(html=f"<script src={other.url}/ad.js></script>"),
        }
        with open_site(pages | {"/data": reply()}) as site:
            async with open_renderer() as renderer:
                warnings = [(await renderer.render(site.url + path)).warnings for path in pages]

    assert warnings == [("a script stopped with an error: Error: no price",)] * 2 + [()]


async def test_dom_has_the_route_the_shadow_trees_and_the_original_text():
    components = """
        for (const mode of ["open", "closed"]) customElements.define(`${mode}-card`, class extends HTMLElement {
            constructor() {
                super();
                this.attachShadow({mode}).innerHTML = `<h2><slot name=t></slot></h2><b>${mode}</b><slot>none</slot>`;
            }
        });"""
    cards = "<open-card><i slot=t>Tea</i></open-card><closed-card><i slot=t>Milk</i>fresh</closed-card>"
    latin = b"<meta charset=latin1><main><p>caf\xe9</p></main><img src=a.png onerror=\"this.src='missing.png'\">"
    pages = {
        "/": page("show(location.hash)"),
        "/cards": page(components, cards),
        "/latin": reply(latin, headers={"Content-Type": "text/html"}),
        "/late": page("setTimeout(() => show('late \\ud800'), 2100)"),
    }
    with open_site(pages) as site:
        async with open_renderer() as renderer:
            routes = [await renderer.render(f"{site.url}/#/{name}") for name in ("tea", "milk")]
            shadow = await renderer.render(f"{site.url}/cards", wait_for="closed-card > h2 i")
            text = await renderer.render(f"{site.url}/latin")
            late = await renderer.render(f"{site.url}/late", wait_for="main p")
            invalid = await renderer.expect_failure(f"{site.url}/", wait_for="p::text')")

    assert [(route.url, select(route)) for route in routes] == [
        (f"{site.url}/#/tea", ["#/tea"]),
        (f"{site.url}/#/milk", ["#/milk"]),
    ]
    assert select(shadow, "open-card, closed-card") == ["Teaopennone", "Milkclosedfresh"]
    assert select(shadow, "closed-card > h2 > i") == ["Milk"]
    assert select(text) == ["café"]
    assert b'<meta charset="utf-8">' in text.html
    assert b'src="a.png"' in text.html
    assert select(late) == ["late \ufffd"]
    assert invalid.reason == Reason.BAD_SPEC
    assert site.paths == ["/", "/", "/cards", "/latin", "/late", "/"]
