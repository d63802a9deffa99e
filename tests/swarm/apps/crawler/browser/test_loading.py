"""Scrolling and clicking return every row once, or a warning."""

from __future__ import annotations

import json

import pytest
import trio

from harness.sites import open_site, reply
from tests.swarm.apps.crawler.browser.harness import open_renderer, page, select

pytestmark = pytest.mark.browser

PRELUDE = """
const $ = (selector) => document.querySelector(selector), main = $('main');
const range = (from, to) => Array.from({length: Math.max(0, to - from)}, (_, n) => from + n);
let count = 0;
const load = (rows = 10) => range(count, count += rows).forEach((n) => show(`item ${n}`));
const observe = (target, call) => new IntersectionObserver(([end]) => end.isIntersecting && call()).observe(target);
"""
STYLE = "<style>body { margin: 0 } p { height: 100px; margin: 0 }</style>"
BUTTON = "<button>Next</button>"
#: Draws the rows from `first` to `last` of a box of 400 px, with rows of 100 px.
VIRTUAL = """main.style = 'height: 400px; overflow: auto';
    main.innerHTML = '<div style="position: relative; height: 2400px">';
    const list = main.firstChild, place = (n) => `position: absolute; top: ${n * 100}px`;
    const update = () => { const first = main.scrollTop / 100 | 0; draw(range(first, Math.min(24, first + 6))) };
    main.onscroll = update; update();"""
REDRAW = "const draw = (rows) => list.innerHTML = rows.map((n) => `<p style='${place(n)}'>item ${n}`).join('');"
#: Shows page `at` of 3 with `draw`, and disables the button on the last.
PAGER = """let at = 0;
    const turn = () => { draw(range(at * 4, Math.min(9, at * 4 + 4))); $('button').disabled = at == 2 };
    $('button').onclick = () => { at++; turn() }; turn();"""
REPLACE = "const draw = (rows) => main.innerHTML = rows.map((n) => `<p>item ${n}`).join('');"


def items(count):
    return [f"item {n}" for n in range(count)]


async def render_all(cases, **routes):
    """Render cases of a script, HTML and options. Return the rendered pages by name."""
    pages = {f"/{name}": page(PRELUDE + source, STYLE + html) for name, (source, html, _) in cases.items()}
    results = {}

    async def render(name):
        results[name] = await renderer.render(f"{site.url}/{name}", **cases[name][2])

    with open_site(pages | {f"/{path}": route for path, route in routes.items()}) as site:
        async with open_renderer(max_tabs=3) as renderer, trio.open_nursery() as nursery:
            for name in cases:
                nursery.start_soon(render, name)
    return results


def summarize(results):
    return {name: (select(rendered), rendered.warnings, rendered.is_limited) for name, rendered in results.items()}


async def test_lists_that_grow_are_loaded_to_their_end():
    endless = "load(); observe($('hr'), () => count < 30 && load());"
    scroll, click = {"scroll": 9}, {"click": "button"}
    cases = {
        "footer": (endless, "<hr><footer style='height: 1200px'>Terms</footer>", scroll),
        "short": (f"{endless} main.style.zoom = 0.1", "<hr>", scroll),
        "box": (
            "load(); main.style = 'height: 180px; overflow: auto';"
            "main.onscroll = () => main.scrollTop + 190 > main.scrollHeight && count < 30 && load()",
            "",
            scroll,
        ),
        "consent": (
            f"{endless} document.body.style = 'position: fixed; height: 100%';"
            "$('button').onclick = () => { document.body.style = ''; $('aside').remove() }",
            f"<hr><aside>{'<h3>We use cookies</h3>' * 7}{BUTTON}</aside>",
            scroll | click,
        ),
        "slow": (
            "load(15); const more = $('button'); more.onclick = () => { more.hidden = true;"
            "setTimeout(() => { load(count < 20 ? 5 : 10); more.hidden = count == 30 }, count < 20 ? 2500 : 0) }",
            BUTTON,
            click,
        ),
        # The rows arrive just after the page has been measured, as they may on a busy machine.
        "raced": (
            "load(); $('button').onclick = ({target}) => { target.remove(); main.getBoundingClientRect = () =>"
            "(delete main.getBoundingClientRect, queueMicrotask(() => load(20)), main.getBoundingClientRect()) }",
            BUTTON,
            click,
        ),
        "ignored": ("load(); let n = 0; $('button').onclick = () => ++n != 2 && count < 30 && load()", BUTTON, click),
        "folding": (
            "load(); $('button').onclick = ({target}) => { main.replaceChildren(); count = 0;"
            "load(target.textContent == 'Less' ? 10 : 30); target.textContent = count == 30 ? 'Less' : 'More' }",
            BUTTON,
            click,
        ),
        "remains": (
            "load(); $('button').onclick = () => count < 30 && load();"
            "setInterval(() => $('time').innerHTML = `<span>12</span>:<span>${Date.now() % 1000 + 1000}</span>`, 50)",
            f"{BUTTON}<time></time>",
            scroll | click,
        ),
    }

    assert summarize(await render_all(cases)) == dict.fromkeys(cases, (items(30), (), False))


async def test_tickers_are_not_mistaken_for_the_list():
    # The ticker advances with each click, as it would if its timer happened to fire then.
    ticker = """let ticks = 0; const tick = () => $('aside').innerHTML = values[ticks++ % values.length]; tick();
        document.addEventListener('click', tick);"""
    more = "load(); let n = 0; $('button').onclick = () => ++n != 2 && count < 30 && load();"
    circular = REPLACE + PAGER.replace("at++", "at = 1 - at")
    sources = {
        "clock": (["<span>12</span>:<span>00</span>", "<span>12</span>:<span>01</span>"], more),
        "news": (["Rain today", "Sun tomorrow", "Snow on Monday"], more),
        "carousel": (["<h3>Hats</h3><h3>Shoes</h3>", "<h3>Bags</h3><h3>Belts</h3>"], more),
        "circular": (["Rain today", "Sun tomorrow"], circular),
    }
    cases = {
        name: (
            f"const values = {json.dumps(values)}; {ticker} {source}",
            f"{BUTTON}<aside></aside>",
            {"click": "button"},
        )
        for name, (values, source) in sources.items()
    }

    warning = "clicking 'button' returned to earlier rows; make --click match only the Next button"
    assert summarize(await render_all(cases)) == dict.fromkeys(cases, (items(30), (), False)) | {
        "circular": (items(8), (warning,), False)
    }


async def test_virtual_lists_give_each_row_once():
    recycle = """const draw = (rows) => rows.forEach((n) => {
        const row = list.children[n % 6] ?? list.appendChild(document.createElement('p'));
        row.style = place(n); row.textContent = `item ${n}` });"""
    delayed = REDRAW.replace("draw =", "paint =") + (
        "const draw = (rows) => { list.innerHTML = rows.map((n) => `<p style='${place(n)}'>Loading…`).join('');"
        "setTimeout(() => paint(rows), 50) };"
    )
    equal = REDRAW.replace("item ${n}", "item ${n / 3 | 0}")
    sources = {"redrawn": REDRAW, "recycled": recycle, "delayed": delayed, "equal": equal}
    cases = {name: (source + VIRTUAL, "", {"scroll": 1}) for name, source in sources.items()}

    assert summarize(await render_all(cases)) == dict.fromkeys(cases, (items(24), (), False)) | {
        "equal": (sorted(items(8) * 3), (), False)
    }


async def test_next_button_gives_the_rows_of_all_pages():
    reuse = """load(4); const draw = (rows) =>
        [...main.children].forEach((row, n) => n in rows ? row.textContent = `item ${rows[n]}` : row.remove());"""
    table = """const draw = (rows) => main.innerHTML = `<h2>Page ${at + 1}</h2><table><tr><th>Name<th>Stock` +
        rows.map((n) => `<tr><td><p>item ${n}<td>yes`).join('');"""
    cards = """let at = 0; const draw = () => main.innerHTML = `<div class=card><p>item ${at}</p><b>${at}.50</b></div>`;
        $('button').onclick = () => { at++; draw(); $('button').ariaDisabled = at == 8 }; draw()"""
    hide = "load(9); const draw = (rows) => [...main.children].forEach((row, n) => row.hidden = !rows.includes(n));"
    slow = REPLACE.replace("draw =", "paint =") + (
        "const draw = (rows) => { main.innerHTML = 'Loading…'; setTimeout(() => paint(rows), at ? 2100 : 0) };"
    )
    slide = PAGER.replace("at * 4, Math.min(9, at * 4 + 4)", "at, at + 7")
    click = {"click": "button"}
    cases = {
        "slow": (slow + PAGER, BUTTON, click),
        "hidden": (hide + PAGER, BUTTON, click),
        "sliding": (REPLACE + slide, BUTTON, click),
        "replaced": (REPLACE + PAGER, BUTTON, click),
        "reused": (reuse + PAGER, BUTTON, click),
        "table": (table + PAGER, BUTTON, click),
        "empty-end": (REPLACE + PAGER.replace("at == 2", "at == 3"), BUTTON, click),
        "one-per-page": (cards, BUTTON, click | {"rows": ".card"}),
    }

    results = await render_all(cases)

    assert summarize(results) == dict.fromkeys(cases, (items(9), (), False))
    assert select(results["hidden"], "[hidden]") == []
    assert select(results["table"], "h2, tr") == ["Page 3", "NameStock", *(f"{item}yes" for item in items(9))]


async def test_button_of_each_row_is_clicked_once():
    rows = "range(0, 5).forEach((n) => show(`item ${n}: <button>Show number</button>`));"
    each = "document.querySelectorAll('button').forEach((button, n) => button.onclick = () =>"
    toggle = "button.textContent = button.textContent[0] == 'S' ? `555-${n}` : 'Show number'"
    cases = {
        "replaced": (f"{rows} {each} button.replaceWith(`555-${{n}}`))", "", {"click": "button"}),
        "toggled": (f"{rows} {each} {toggle})", "", {"click": "button", "rows": "p"}),
    }

    expected = [f"item {n}: 555-{n}" for n in range(5)]
    assert summarize(await render_all(cases)) == dict.fromkeys(cases, (expected, (), False))


async def test_button_that_removes_itself_leaves_no_copy_of_its_row():
    source = """main.innerHTML = '<table>' + range(0, 4).map((n) =>
        `<tr><td>item ${n}<td><span>•••</span><td><button class=show>Show</button>`).join('');
        document.querySelectorAll('button').forEach((button, n) => button.onclick = () =>
        { button.closest('tr').querySelector('span').textContent = `555-${n}`; button.remove() })"""
    cases = {"guessed": (source, "", {"click": ".show"}), "named": (source, "", {"click": ".show", "rows": "tr"})}

    for rendered in (await render_all(cases)).values():
        assert (select(rendered, "tr"), rendered.warnings) == ([f"item {n}555-{n}" for n in range(4)], ())


async def test_pager_shows_whether_every_page_was_visited():
    pager = """let at = 0; const turn = () => { draw(range(at * 4, Math.min(9, at * 4 + 4)));
        $('ul').innerHTML = range(0, 3).map((n) => `<li class=${n == at ? 'active' : 'n'}><a>${n + 1}</a>`).join('') +
        '<li><a class=next>›</a>'; $('.next').onclick = () => { at = advance(); turn() } }; turn();"""
    cases = {
        name: (f"const advance = () => {advance}; {REPLACE} {pager}", "<ul></ul>", {"click": ".next"})
        for name, advance in (("wraps", "(at + 1) % 3"), ("early", "(at + 1) % 2"), ("jumps", "2"))
    }
    narrow = pager.replace("range(0, 3)", "(at == 1 ? [1] : range(0, 3))")
    cases["narrow"] = (f"const advance = () => (at + 1) % 3; {REPLACE} {narrow}", "<ul></ul>", {"click": ".next"})

    advice = "make --click match only the Next button"
    assert summarize(await render_all(cases)) == {
        "wraps": (items(9), (), False),
        "narrow": (items(9), (), False),
        "early": (items(8), (f"clicking '.next' returned to earlier rows; {advice}",), False),
        "jumps": ([*items(4), "item 8"], (f"clicking '.next' skipped pages; {advice}",), False),
    }


async def test_other_ends_are_warnings_with_a_remedy():
    def api(request):
        is_first = request.target.endswith("=0")
        return reply(json.dumps({"items": items(10)} if is_first else {"success": False}).encode())

    feed = "const more = () => get(`/api?at=${count}`).then((text) => JSON.parse(text).items && load());"
    slides = """let at = 0; const draw = () => main.innerHTML = `<h2>Slide ${at}</h2>`; draw();
        $('button').onclick = () => { at++; draw(); $('button').disabled = at == 3 }"""
    click = {"click": "button"}
    cases = {
        "locked": ("load(); document.body.style = 'position: fixed; height: 100%'", "", {"scroll": 3}),
        "dead": ("load()", BUTTON, click),
        "circular": (REPLACE + PAGER.replace("at++", "at = 1 - at"), BUTTON, click),
        "error": (f"{feed} more(); $('button').onclick = () => {{ more(); $('button').remove() }}", BUTTON, click),
        "slides": (slides, BUTTON, click),
        "unscrolled": (REDRAW + VIRTUAL, "", {}),
    }

    results = await render_all(cases, **{"api?at=0": api, "api?at=10": api})

    remedies = {name: [text.rpartition("; ")[2] for text in page.warnings] for name, page in results.items()}
    assert remedies == {
        "locked": ["close it with --click"],
        "dead": ["make --click match the button itself, or use --next for a link"],
        "circular": ["make --click match only the Next button"],
        "error": ["try again with a lower --rate"],
        "slides": ["name the rows with a CSS selector in --each"],
        "unscrolled": ["use --scroll N to read all of them"],
    }
    assert select(results["circular"]) == items(8)


async def test_dom_has_lazy_images_and_the_state_of_forms():
    lazy = """range(0, 30).forEach((n) => show(`item ${n}<img src=/blank.gif data-src=/${n}.jpg>`));
        for (const image of document.images) observe(image, () => image.src = image.dataset.src)"""
    tall = "<style>p { height: 400px }</style>"
    form = """<input value=1><input type=checkbox><input type=password><textarea>old</textarea>
        <select><option selected>S<option>M</select>"""
    fill = """const [amount, box, password] = document.querySelectorAll('input');
        amount.value = 17; box.checked = true; password.value = 'x' + 1;
        $('textarea').value = 'new'; $('select').value = 'M'"""
    cases = {"lazy": (lazy, tall, {}), "scrolled": (lazy, tall, {"scroll": 3}), "form": (fill, form, {})}

    results = await render_all(cases)

    for name in ("lazy", "scrolled"):
        assert (select(results[name], "p:has(img[src$=jpg])"), results[name].warnings) == (items(30), ())
        assert select(results[name]) == items(30)
    assert select(results["form"], "input[value='17'], input[checked], textarea, option[selected]") == [
        "",
        "",
        "new",
        "M",
    ]
    assert b"x1" not in results["form"].html
