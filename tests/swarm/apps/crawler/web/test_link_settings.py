"""A link cannot store its setting for later pages, but its other cookies keep working."""

import pytest

from swarm.apps.crawler.web.link_settings import discard_settings
from swarm.wire import Cookie


def save(link, header):
    """Return the cookies that are saved, in the form of ``header``. An empty value is a deletion."""
    pairs = [pair.split("=", 1) for pair in header.split("; ")]
    changes = tuple(
        Cookie(name=name, value=value or "old", domain="shop.example", path="/", max_age_s=60 if value else 0)
        for name, value in pairs
    )
    kept = discard_settings(changes, f"https://shop.example{link}", "https://shop.example/")
    return "; ".join(f"{cookie.name}={cookie.value if cookie.max_age_s else ''}" for cookie in kept)


@pytest.mark.parametrize(
    ("link", "header"),
    [
        ("/?vat=off", "tax=off"),
        ("/?money=sek", "money=2; rate=11.2"),
        ("/?shop=2", "s=2"),
        ("/?store=1", "store_id=1"),
        ("/?currency_id=2", "prefs=currency_id=2&v=1000"),
        ("/?region=New%20York", "preferences=region:New%20York|page_size:20"),
        ("/?l=de", "session_language=de"),
        ("/lang/pt-BR", "language=pt_BR"),
    ],
)
def test_a_setting_is_discarded(link, header):
    assert save(link, header) == ""


@pytest.mark.parametrize(
    ("link", "header"),
    [
        ("/enter?age=ok", "age=1"),
        ("/enter?over18=yes", "over18=yes"),
        ("/?consent=all", "cc=all"),
        ("/?choice=all", "CookieConsent=all"),
        ("/?page=2", "sid=abc123def456; step=b; _ga=GA1.2.3; cart="),
        ("/?page=2", "session=2"),
        ("/?id=1", "visited=1; user_id=1"),
        ("/?s=abc123def456", "s=abc123def456"),
        ("/enter?redirect_to=%2Fp%2F1", "back=%2Fp%2F1"),
        ("/p/kettle", "last=kettle"),
    ],
)
def test_other_cookies_are_saved(link, header):
    assert save(link, header) == header


def test_a_page_that_stores_a_setting_may_still_rotate_and_delete_cookies():
    others = "sid=b; csrftoken=x; s=abc123def456; age_verified=1; cart="

    assert save("/?sort=price", f"order=price; {others}") == others
