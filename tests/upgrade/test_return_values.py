"""Released methods keep their return values, which the snapshots of the API do not record."""

from swarm.crawler.extract.html_tree import HtmlPage


def test_take_text_returns_a_string():
    assert HtmlPage("<p>Green tea</p><script>hidden()</script>").take_text() == "Green tea"
