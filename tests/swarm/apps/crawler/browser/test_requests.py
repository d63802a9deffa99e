from __future__ import annotations

import gzip

import pytest

from harness.sites import open_site, redirect, reply
from swarm.apps.crawler.browser.model import JsonResponse
from swarm.apps.crawler.browser.problems import Problems, Severity
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.gate import Gate
from swarm.content.capture import TaskDeclined, TaskFailed
from swarm.model import Reason
from swarm.wire import RequestOptions
from tests.swarm.apps.crawler.browser.harness import open_renderer, page, script, select


def find_request(site, target):
    return next(request for request in site.requests if request.target == target)


@pytest.mark.browser
async def test_requests_carry_the_crawlers_identity_and_only_their_sites_credentials():
    def allow(request):
        return reply(b"shared", headers={"Access-Control-Allow-Origin": request.headers["origin"]})

    with open_site({"/open": allow, "/closed": reply(b"secret")}) as other:
        elsewhere = other.url.replace("127.0.0.1", "localhost")
        source = f"""(async () => {{
            show(document.cookie);
            show(await get('/search', {{method: 'POST', body: '{{"q": "thé"}}', headers: {{'X-Page': '1'}}}}));
            show(await get('/away'));
            show(await get('{elsewhere}/closed').catch(() => 'refused by CORS'));
            show(await get('/item', {{method: 'DELETE'}}).catch(() => 'not sent'));
        }})()"""
        pages = {
            "/": page(source, headers={"Set-Cookie": "session=1; HttpOnly"}),
            "/search": reply(gzip.compress(b"[1]"), headers={"Content-Encoding": "gzip", "Set-Cookie": "seen=2"}),
            "/away": redirect(f"{elsewhere}/open"),
        }
        request = RequestOptions(headers={"X-Key": "secret"}, cookies={"consent": "yes"})
        jar = Cookies()
        with open_site(pages) as site:
            async with open_renderer() as renderer:
                rendered = await renderer.render(f"{site.url}/", request=request, cookies=jar, record_json=True)

    assert select(rendered) == ["consent=yes", "[1]", "shared", "refused by CORS", "not sent"]
    assert site.paths == ["/", "/search", "/away"]
    assert rendered.requests == {f"127.0.0.1:{site.port}": 2, f"localhost:{other.port}": 2}
    search, body = find_request(site, "/search"), '{"q": "thé"}'.encode()
    assert (search.method, search.body, search.headers["x-page"], search.headers["x-key"]) == (
        "POST",
        body,
        "1",
        "secret",
    )
    assert search.headers["user-agent"] == find_request(site, "/").headers["user-agent"]
    assert not any(name.startswith("sec-") for name in search.headers)
    assert sorted(find_request(site, "/away").headers["cookie"].split("; ")) == ["consent=yes", "seen=2", "session=1"]
    assert not {"cookie", "x-key"} & find_request(other, "/open").headers.keys()
    assert {cookie.name for cookie in jar.take_changes()} == {"session", "seen"}
    assert rendered.json_responses == (
        JsonResponse(url=f"{site.url}/search", method="POST", request_body=body, body=b"[1]"),
    )
    assert rendered.warnings == (f"the page's request for {site.url}/item failed: DELETE requests are not sent",)


@pytest.mark.browser
async def test_scripts_cannot_read_the_jobs_secrets():
    def echo(request):
        return reply(request.headers.get("x-key", "none").encode(), headers={"Access-Control-Allow-Origin": "*"})

    earlier = Cookies()
    pages = {"/key": echo, "/cookies": page("show(document.cookie)")}
    with open_site(pages) as site, open_site({"/": page(f"get('{site.url}/key').then(show)")}) as other:
        earlier.extract(site.url, ["session=1; HttpOnly", "csrf=2"])
        request = RequestOptions(headers={"X-Key": "secret"}, sites=(site.url,))
        async with open_renderer() as renderer:
            foreign = await renderer.render(f"{other.url}/", request=request)
            own = await renderer.render(f"{site.url}/cookies", cookies=Cookies(earlier.take_changes()))

    assert (select(foreign), select(own)) == (["none"], ["csrf=2"])


@pytest.mark.browser
async def test_browser_and_jar_send_the_same_cookies():
    headers = ["flag", "__Host-a=1; Secure; Path=/", "b=2; Max-Age=60.0", "c=3; Path=/other", "d=4; SameSite=None"]
    jar = Cookies()
    with open_site({"/": page("get('/data').then(show)"), "/data": reply(b"ok")}) as site:
        url = f"http://localhost:{site.port}/"
        jar.extract(url, headers)
        async with open_renderer() as renderer:
            await renderer.render(url, cookies=jar)

    assert jar.headers_for(f"{url}data") == ["flag; __Host-a=1; b=2"]
    assert sorted(find_request(site, "/data").headers["cookie"].split("; ")) == ["__Host-a=1", "b=2", "flag"]


def test_subdomain_that_does_not_exist_is_only_a_warning():
    problems = Problems("https://shop.example/")
    problems.add_failure("https://stats.shop.example/a.js", TaskFailed(Reason.DNS, "no such host"))

    problems.raise_if_temporary()

    assert problems.list_messages(Severity.WARNING) == (
        "the page's request for https://stats.shop.example/a.js failed: no such host",
    )


@pytest.mark.browser
async def test_pages_share_static_scripts_within_a_job_and_nothing_else():
    source = """(async () => {
        if (history.state || innerWidth != 1280 || innerHeight != 800) show('unexpected window');
        const databases = await indexedDB.databases();
        show(JSON.stringify([document.cookie, localStorage.length, sessionStorage.length, name, databases.length]));
        const store = () => { document.cookie = 'a=1'; localStorage.a = sessionStorage.a = window.name = 'a' };
        store();
        onpagehide = onbeforeunload = document.onvisibilitychange = store;
        setInterval(store, 1);
        history.replaceState('state', '');
        indexedDB.open('a');
    })()"""
    html = "<script src=/app.js></script><script src=/live.js></script><img src=/a.png><video src=/a.mp4></video>"
    pages = {
        "/": page(source, html),
        "/app.js": script("", {"ETag": '"1"'}),
        "/live.js": script("", {"ETag": '"1"', "Cache-Control": "no-store"}),
    }
    with open_site(pages) as site:
        async with open_renderer(max_tabs=1) as renderer:
            results = [await renderer.render(f"{site.url}/", context=job) for job in ("a", "a", "b", "a")]

    assert [select(rendered) for rendered in results] == [['["",0,0,"",0]']] * 4
    assert sorted(site.paths) == ["/"] * 4 + ["/app.js"] * 2 + ["/live.js"] * 4


@pytest.mark.browser
async def test_page_with_a_failed_request_does_not_look_complete():
    class ExhaustedGate(Gate):
        async def enter(self, host, *, has_crawl_delay):
            raise TaskDeclined("the monthly traffic cap has been reached", is_temporary=True)

    flaky = iter([reply(status=503), reply(b"done")])
    with open_site({"/track": reply(status=429)}) as other:
        tracker = other.url.replace("127.0.0.1", "localhost")
        pages = {
            "/429": reply(status=429, headers={"Retry-After": "7"}),
            "/503": reply(status=503),
            "/flaky": lambda _request: next(flaky),
            "/limited": page("get('/429')"),
            "/broken": page("show('header'); get('/503')"),
            "/retried": page("get('/flaky').then(() => get('/flaky')).then(show)"),
            "/disallowed": page(f"get('{tracker}/track'); get('/private/items?token=1')"),
            "/leaving": page("location = '/private/page'"),
            "/live": page("new WebSocket(`ws://${location.host}/feed`)", "<iframe src=/frame></iframe>"),
        }
        with open_site(pages) as site:
            async with open_renderer() as renderer:
                retried = await renderer.render(f"{site.url}/retried")
                disallowed = await renderer.render(f"{site.url}/disallowed")
                live = await renderer.render(f"{site.url}/live")
                limited = await renderer.expect_failure(f"{site.url}/limited")
                broken = await renderer.expect_failure(f"{site.url}/broken")
                accepted = await renderer.render(f"{site.url}/broken", wait_for="main p")
                leaving = await renderer.expect_failure(f"{site.url}/leaving")
                with pytest.raises(TaskDeclined):
                    await renderer.render(f"{site.url}/broken", gate=ExhaustedGate())

    assert (select(retried), retried.warnings, retried.failure) == (["done"], (), None)
    assert (limited.reason, limited.retry_after_s) == (Reason.BLOCKED, 7)
    assert (broken.reason, broken.detail) == ("http_5xx", f"the page's request for {site.url}/503 failed: HTTP 503")
    assert accepted.warnings == (broken.detail,)
    assert disallowed.failure.reason == leaving.reason == Reason.ROBOTS
    assert ["robots.txt" in disallowed.warnings[0], "429" in disallowed.warnings[1]] == [True, True]
    assert "token" not in disallowed.warnings[0]
    assert live.warnings == (f"the WebSocket ws://127.0.0.1:{site.port}/feed was not connected",)
    assert live.doubts == (f"the frame {site.url}/frame was not loaded; to read it, crawl its URL",)
    assert not [path for path in site.paths if path.startswith(("/private", "/feed", "/frame"))]


@pytest.mark.browser
async def test_only_requests_that_the_page_depends_on_are_warnings():
    tracker = "fetch(new URL('/private/hit', document.currentScript.src)).then(() => {})"
    with open_site({"/t.js": script(tracker)}) as other:
        elsewhere = other.url.replace("127.0.0.1", "localhost")
        trackers = f"""<script src={elsewhere}/t.js></script><script async src={elsewhere}/private/ad.js></script>
            <iframe src={elsewhere}/ad></iframe>"""
        source = """fetch('/private/ping'); fetch('/503', {method: 'POST'}).catch(() => {});
            get('/next?_rsc=1', {headers: {'Next-Router-Prefetch': '1'}}); get('/content?_rsc=1').then(show);
            get('/me'); get('/missing')"""
        pages = {
            "/": page(source, f"{trackers}<link rel=prefetch href=/next>"),
            "/awaited": page(f"(async () => {{ await fetch('{elsewhere}/private/items') }})()"),
            "/content?_rsc=1": reply(b"done"),
            "/me": reply(status=401),
            "/503": reply(status=503),
        }
        with open_site(pages) as site:
            async with open_renderer() as renderer:
                harmless, awaited = [await renderer.render(site.url + path) for path in ("/", "/awaited")]

    assert (select(harmless), harmless.warnings) == (["done"], ())
    assert (len(harmless.doubts), len(harmless.notices)) == (2, 3)
    assert not [path for path in site.paths if path.startswith("/next")]
    assert ["/private/items failed" in warning for warning in awaited.warnings] == [True]
