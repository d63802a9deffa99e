"""List records that differ from their neighbours."""

import pytest

from tests.swarm.apps.crawler.extract.auto.test_lists import TEAS, titles_of

ITEM = '<li class="item"><a class="link" href="/tea/{0}"><img src="tea.jpg"><h2>{0}</h2></a><span>$4.50</span></li>'


def titles_with(third):
    return titles_of("<ul>" + "".join((third if name == TEAS[2] else ITEM).format(name) for name in TEAS))


@pytest.mark.parametrize(
    "item",
    [
        ITEM.replace('"item"', '"item popular"'),
        ITEM.replace('"link"', '"sale link"'),
        ITEM.replace("<a ", "<div ").replace("</a>", "</div>"),
        ITEM.replace("<a ", "<div><a ").replace("</a>", "</a></div>"),
    ],
    ids=["named like a sidebar", "other link class", "no link", "extra wrapper"],
)
def test_irregular_record_keeps_its_place(item):
    assert titles_with(item) == TEAS


def test_advert_between_records_is_left_out():
    assert titles_with('<li class="item"><p><a href="/club">Join our club</a></p></li>') == TEAS[:2] + TEAS[3:]
