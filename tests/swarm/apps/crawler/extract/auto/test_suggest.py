"""The page types that are suggested for a page."""

from swarm.apps.crawler.extract.auto.suggest import suggest_types
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

TABLE = "<table><tr><th>Tea<th>Minutes<tr><td>Sencha<td>1<tr><td>Assam<td>4<tr><td>Oolong<td>3</table>"
ARTICLE = f"""<title>Brewing times</title><article><h1>Brewing times</h1><p>March 5, 2024</p>
    <p>Green tea turns bitter in boiling water, so let the kettle cool before you pour it.</p>{TABLE}</article>"""


def suggest(html):
    page = HtmlPage(html)
    return suggest_types([(page, PageData(page, html, "https://tea.example/blog/brewing"))])


def test_article_comes_before_its_table():
    assert suggest(ARTICLE) == [("article", 1), ("table", 3)]


def test_table_comes_before_the_list_of_its_rows():
    assert suggest(TABLE) == [("table", 3), ("list", 3)]


def test_page_without_rows_gets_no_suggestion():
    assert suggest("<h1>Contact</h1><p>Write to us.</p>") == []
