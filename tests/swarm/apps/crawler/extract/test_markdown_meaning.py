"""Meaning that is not plain text: formulas, icons, tabs, list markers and line breaks."""

from __future__ import annotations

import functools
import sys
from typing import Any

import pytest

from swarm.apps.crawler.extract.parse import extract

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

PROSE = "The leaves are steamed at once, so that they stay green, and rolled until they look like needles."
BYLINE = "<p>By <a rel=author href=/ann>Ann Lee</a>, <time datetime=2024-03-10>10 March 2024</time></p>"
ROOT = "<msqrt><mn>49</mn></msqrt>"
GLYPHS = "<span class=katex-html aria-hidden=true><span class=vlist>49<svg><path d=M0></path></svg></span></span>"


def annotate(tex: str, attributes: str = "") -> str:
    return f"<math {attributes}><semantics>{ROOT}<annotation encoding=application/x-tex>{tex}</annotation></math>"


def write_katex(tex: str, attributes: str = "") -> str:
    return f"<span class=katex><span class=katex-mathml>{annotate(tex, attributes)}</span>{GLYPHS}</span>"


SCRIPT = r"<script type=math/tex id=MathJax-Element-1>\sqrt{49}</script>"
MEDIAWIKI = annotate(r"{\displaystyle \sqrt{49}}")
SQUARE_ROOTS = {
    "katex": write_katex(r"\sqrt{49}"),
    "mathml": f"<math>{ROOT}</math>",
    "mathjax-2-source": f"<span class=MathJax_Preview>49</span>{SCRIPT}",
    "mathjax-2": f"<span class=MathJax id=MathJax-Element-1-Frame><nobr>√49</nobr><math>{ROOT}</math></span>{SCRIPT}",
    "mathjax-3": "<mjx-container class=MathJax><mjx-math aria-hidden=true></mjx-math>"
    f"<mjx-assistive-mml><math>{ROOT}</math></mjx-assistive-mml></mjx-container>",
    "mediawiki": f'<span class=mwe-math-element><span style="display: none;">{MEDIAWIKI}</span>'
    r'<img src=a.svg aria-hidden=true alt="{\displaystyle \sqrt{49}}"></span>',
    "spoken": f"<math alttext='StartRoot 49 EndRoot'>{ROOT}</math>",
    "latexml": r'<math alttext="\sqrt{49}"><mn>49</mn></math>',
    "source": r'<span class="math inline">\(\sqrt{49}\)</span>',
    "image": r'<img class=latex src=a.png alt="\sqrt{49}">',
}


def read(page: str, field: str) -> Any:
    return extract(page.encode(), "utf-8", {"value": field}, base_url="http://site/")[0]["value"]


def convert(html: str, head: str = "") -> str:
    """Return the Markdown of HTML between paragraphs, which is the same whether ``main`` is guessed or selected."""
    page = f"<html>{head}<main><p>{PROSE}</p>{html}<p>{PROSE}</p></main>"
    markdown = read(page, "main markdown:")
    assert read(page, "markdown:") == markdown
    return markdown.removeprefix(PROSE).removesuffix(PROSE).strip()


@pytest.mark.parametrize("formula", SQUARE_ROOTS.values(), ids=SQUARE_ROOTS)
def test_a_formula_appears_once_as_tex(formula: str) -> None:
    html = f"<p id=a>Take {formula} cups.</p>"
    assert convert(html) == r"Take $\sqrt{49}$ cups."
    assert read(html, "#a text:") == r"Take \sqrt{49} cups."
    assert read(html, "#a number:") is None


@pytest.mark.parametrize("formula", SQUARE_ROOTS.values(), ids=SQUARE_ROOTS)
def test_automatic_extractors_read_a_formula_once(formula: str) -> None:
    text = f"Take {formula} cups. {PROSE}"
    paragraphs = "".join(f"<p>{text} Pour cup {number}.</p>" for number in range(8))
    pages = {
        "article": f"<meta property=og:type content=article><article><h1>Tea</h1>{BYLINE}{paragraphs}</article>",
        "list": "".join(f"<article><h2><a href=/{n}>Tea {n}</a></h2><p>{text} {n}</p></article>" for n in range(5)),
        "table": f"<table><tr><th>Tea<th>Text<tr><td>Green<td>{text}<tr><td>Black<td>{text}</table>",
    }
    for kind, page in pages.items():
        row = extract(page.encode(), "utf-8", {"_": "auto:_"}, base_url="http://site/blog/tea", each=f"auto:{kind}")[0]
        assert any(r"Take \sqrt{49} cups." in str(value) for value in row.values()), row


def test_a_selected_formula_is_read_as_tex() -> None:
    assert read(SQUARE_ROOTS["katex"], ".katex text:") == r"\sqrt{49}"


@pytest.mark.parametrize(
    ("html", "number"),
    [
        (r"\(\sqrt{49}\)", None),
        (write_katex("-4.5"), -4.5),
        (f"12 cups of {write_katex('x^2')}", 12),
        (f"{write_katex('x')} = 3", 3),
    ],
)
def test_numbers_in_and_beside_formulas(html: str, number: float | None) -> None:
    assert read(f"<p>{html}</p>", "p number:") == number


def test_a_subscript_does_not_extend_a_number() -> None:
    html = "<p id=a>101<sub>2</sub> and H<sub>2</sub>O</p>"
    assert convert(html) == "101<sub>2</sub> and H<sub>2</sub>O"
    assert read(html, "#a text:") == "101_2 and H2O"


@pytest.mark.parametrize(
    ("mathml", "tex"),
    [
        ("<mfrac><mn>1</mn><mn>2</mn></mfrac>", r"\frac{1}{2}"),
        ("<mfrac linethickness=0><mn>5</mn><mn>2</mn></mfrac>", r"{5 \atop 2}"),
        ("<msup><mn>10</mn><mrow><mo>&minus;</mo><mn>3</mn></mrow></msup>", "10^{-3}"),
        ("<msup><msup><mi>a</mi><mn>2</mn></msup><mn>3</mn></msup>", "{a^{2}}^{3}"),
        ("<mroot><mi>x</mi><mn>3</mn></mroot>", r"\sqrt[3]{x}"),
        ("<munderover><mo>∑</mo><mi>i</mi><mi>n</mi></munderover>", "∑_{i}^{n}"),
        ("<mover><mi>x</mi><mo>^</mo></mover><mi>sin</mi><mo>&af;</mo>", r"\hat{x}\operatorname{sin}"),
        ("<mfenced open={ close=}><mn>1</mn><mn>2</mn></mfenced>", r"\{1,2\}"),
        ("<mi mathvariant=double-struck>R</mi><mtext>5% off</mtext>", r"\mathbb{R}\text{5\% off}"),
        ("<mtable><mtr><mtd>1</mtd><mtd>2</mtd></mtr><mtr>3</mtr></mtable>", r"\begin{matrix}1 & 2 \\ 3\end{matrix}"),
        ("<mmultiscripts><mi>C</mi><mprescripts/><mn>6</mn><mn>14</mn></mmultiscripts>", "{}_{6}^{14}C"),
        ("<menclose notation=updiagonalstrike><mn>3</mn></menclose>", r"\cancel{3}"),
        ("<apply><root/><cn>49</cn></apply>", r"\operatorname{root}(49)"),
        ("<mfrac><mn>1</mn></mfrac><msup></msup>", r"\frac{1}{}"),
        pytest.param("<msqrt>" * 2_000 + "49", r"\text{[formula]}", id="deep"),
    ],
)
def test_mathml_becomes_tex(mathml: str, tex: str, request: pytest.FixtureRequest) -> None:
    request.addfinalizer(functools.partial(sys.setrecursionlimit, sys.getrecursionlimit()))
    sys.setrecursionlimit(1000)  # as in a parser's process, which imports no library that raises it
    assert read(f"<p><math>{mathml}</math></p>", "p text:") == tex


LOADER = "<script src=/mathjax/tex-chtml.js></script>"
DOLLARS = "<script>MathJax = {tex: {inlineMath: [['$', '$']]}}</script>"


@pytest.mark.parametrize(
    ("head", "text", "markdown"),
    [
        (LOADER, r"So \(a_{1} * b\) costs $5 or *$6.", r"So $a_{1} * b$ costs $5 or \*$6."),
        (LOADER, "So \\[a % first\n\\\\[1em] b\\] holds.", "So\n\n$$a \\\\[1em] b$$\n\nholds."),
        (LOADER, r"\begin{align}a_{1}\end{align}", r"$$\begin{align}a_{1}\end{align}$$"),
        (LOADER, r"Type <code>\(a\)</code>.", r"Type `\(a\)`."),
        (DOLLARS, r"So $\{a\}_{1}$.", r"So $\{a\}_{1}$."),
        (DOLLARS, "From $5 to $6.", "From $5 to $6."),
        ("", r"Match \(a*\).", r"Match \\(a\*\\)."),
    ],
)
def test_tex_in_prose_is_a_formula_if_the_page_would_typeset_it(head: str, text: str, markdown: str) -> None:
    assert convert(f"<p>{text}</p>", head) == markdown


@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        (write_katex("a+b", "display=block"), "$$a+b$$"),
        (f"<p>Take <span class=katex>{GLYPHS}</span></p>", r"Take $\text{[formula]}$"),
        (f"<p>Take {write_katex('&lt;img src=a> [a](b)')}</p>", "Take $< img src=a> [a] (b)$"),
        ("<p>Take &#xfdd3;3c623e&#xfdd4;</p>", "Take 3c623e"),
        (f"<p>{write_katex('a')}{write_katex('b')}</p>", "$a$ $b$"),
        (f"<div class=katex><h2>Pots</h2><p>Take {write_katex('a')}</div>", "## Pots\n\nTake $a$"),
        ("<div><div role=tab><div>10</div><div>20</div></div></div>", "10\n\n20"),
        ("<div><a role=tab href=#a>Linux</a></div><pre id=a>apt</pre>", "Linux\n\n```\napt\n```"),
        ("<p>Take <span class=math>algebra</span></p>", "Take algebra"),
        ("<ul><li><svg aria-label=No></svg>Backups<li><img alt=Yes>Mail</ul>", "- No Backups\n- Yes Mail"),
        ("<p>Rated <span role=img aria-label='4 of 5'><i></i></span></p>", "Rated 4 of 5"),
        ("<p>Hot <img class=emoji alt=🍵> tea <img alt='A pot' src=a.jpg></p>", "Hot 🍵 tea"),
        ("<h2>Pots<a href=#pots><svg aria-label=Permalink></svg></a></h2>", "## Pots"),
        ("<table><tr><td><img alt=[Tip]><th>Tip</table>", "|  | Tip |\n| --- | --- |"),
        ("<ol reversed><li>Tin<li>Gold</ol>", "- 2\\. Tin\n- 1\\. Gold"),
        ("<ol type=a start=26><li><p>Tin<li><p>Gold</ol>", "- z. Tin\n\n- aa. Gold"),
        ("<ol style='list-style-type: upper-roman' start=4><li>Tin</ol>", "- IV. Tin"),
        ("<ol><li value=12>Tin<li>Gold</ol>", "12. Tin\n13. Gold"),
        ("<ol><li>Tin<li value=12>Gold</ol>", "- 1\\. Tin\n- 12\\. Gold"),
        ("<pre><span style=display:block>a</span><span style=display:block>b</span></pre>", "```\na\nb\n```"),
        ("<code><span style=display:block>a</span><span style=display:block>b</span></code>", "```\na\nb\n```"),
        (
            "<pre><span class=line>a</span>\n<span class=line></span>\n<span class=line>b</span></pre>",
            "```\na\n\nb\n```",
        ),
        ("<div style='white-space: pre'>if a:\n  b</div>", "```\nif a:\n  b\n```"),
        ("<p style='white-space:pre-line'>Tin\nGold</p>", "Tin  \nGold"),
        ("<p><b>注意：</b>本店, <b>Note:</b> tea, <b>本</b>店</p>", "<b>注意：</b>本店, **Note:** tea, **本**店"),
    ],
)
def test_meaning_is_kept(html: str, markdown: str) -> None:
    assert convert(html) == markdown


@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        ("<p>Sale!<a href=/a>Buy</a> now!</p>", r"Sale\![Buy](http://site/a) now!"),
        ("<p>[a]<span>(b)</span> [c]</p>", r"[a]\(b) [c]"),
        ("<p>[a]<span>: b</span></p>", r"[a]\: b"),
        ("<p><code>a</code><code>`&lt;img></code></p>", "`a` `` `<img> ``"),
        ("<p><script type=math/tex>`\\`a</script> <code>&lt;img></code></p>", "$\u2018\\`a$ `<img>`"),
        ("<code><script type=math/mml><math>&#xfdd3;60&#xfdd4;</math></script></code>", "`60`"),
        ("<pre class='language-a`'>&lt;img></pre>", "```\n<img>\n```"),
        ("<p><a href='java&#9;script:a'>Tin</a> <a href='&#1;javascript:a'>Gold</a></p>", "Tin Gold"),
        ("<p>a\x1b[2J <img class=icon alt='b\x07'> <\x1bimg></p>", r"a[2J b \<img>"),
    ],
)
def test_text_does_not_become_markup_or_a_terminal_command(html: str, markdown: str) -> None:
    assert convert(html) == markdown


@pytest.mark.parametrize(
    ("html", "markdown"),
    [
        ("<img src=a.png alt=Yes>", "Yes"),
        ("<svg aria-label=No><path d=M0></path></svg>", "No"),
        ("<svg><title>No</title></svg>", "No"),
        ("<span class=twemoji title=Yes><svg></svg></span>", "Yes"),
        ("<span class=twemoji><svg></svg></span>", "[icon]"),
        ("<i class='fa-solid fa-check'></i>", "[check]"),
        ("<svg aria-hidden=true></svg><span class=sr-only>Yes</span>", "Yes"),
        ("\n <p>Tin</p>\n <p>Gold</p>\n", "Tin<br>Gold"),
        ("<div style='white-space:pre'>a\n\nb</div>", "`a`<br><br>`b`"),
        ("1<br>200", "1<br>200"),
        ("<div>3</div><div>400</div>", "3<br>400"),
        ("<pre>if a | b:\n    c</pre>", "`if a \\| b:`<br>`    c`"),
        ("<pre> a&#13;b</pre>", "` a`<br>`b`"),
        ("<ol start=2><li>Tin<li>Gold</ol>", "2. Tin<br>3. Gold"),
        (write_katex("|x|"), r"$\|x\|$"),
    ],
)
def test_a_cell_keeps_its_meaning(html: str, markdown: str) -> None:
    table = f"<table><tr><th>Plan<th>Value<tr><td>Basic<td>{html}</table>"
    assert convert(table).splitlines()[2:] == [f"| Basic | {markdown} |"]


def test_a_cell_can_span_all_remaining_rows() -> None:
    table = "<table><tr><th>Kind<th>Tea<tr><td rowspan=0>Green<td>Sencha<tr><td>Matcha</table>"
    assert convert(table).splitlines()[2:] == ["| Green | Sencha |", "|  | Matcha |"]


PANELS = "<div><div role=tabpanel id=a><p>Use apt.</div><div role=tabpanel id=b hidden><p>Use brew.</div></div>"


@pytest.mark.parametrize(
    "bar",
    [
        "<div role=tablist><button role=tab aria-controls=a>Linux</button><button role=tab aria-controls=b>macOS</div>",
        "<ul role=tablist><li role=tab>Linux<li role=tab>macOS</ul>",
        "<ul><li><a data-toggle=tab href=#a>Linux</a><li><a data-toggle=tab href=#b>macOS</a></ul>",
        "<input type=radio id=x><input type=radio id=y><div><label for=x>Linux</label><label for=y>macOS</label></div>",
    ],
)
def test_each_tab_label_precedes_its_panel(bar: str) -> None:
    assert convert(f"<div>{bar}{PANELS}</div>") == "Linux\n\nUse apt.\n\nmacOS\n\nUse brew."


def test_adjacent_labels_stay_separate() -> None:
    assert convert("<div><label>Linux</label><label>macOS</label></div>") == "Linux macOS"
