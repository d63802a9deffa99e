"""A crawl of a generated shop has every product or is incomplete, and has no gap or warning if the shop is healthy.

A function in ``QUIRKS`` adds something harmless to a shop, and one in ``FAULTS`` makes it lose products. Set
``VERDICT_SEEDS`` to try more shops. ``test_generated_pagination.py`` has the same property for paginated lists.
"""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

import pytest

from harness.ledger import World
from swarm.apps.crawler.parsing.parser import open_parser
from tests.conformance.shops import HEADINGS, PRICES, REQUEST_ID, Reply, Shop, ShopCrawler, link_to

pytestmark = pytest.mark.exhaustive

SEEDS = int(os.environ.get("VERDICT_SEEDS", "16"))
PRODUCT_PATHS = ("/p/{}", "/shop/tea-{}.html", "/item?id={}", "/green-tea-{}")
SCRIPT = "<script src=/site.js></script>"


class Language(NamedTuple):
    notice: str
    denial: str
    account: str
    login: str


LANGUAGES = (
    Language("Too many requests", "Access denied", "/my-account", "/login"),
    Language("Zu viele Anfragen", "Zugriff verweigert", "/konto", "/anmelden"),
    Language("Çok fazla istek", "Erişim engellendi", "/hesap/siparisler", "/login"),
    Language("请求过于频繁", "禁止访问", "/user/orders", "/user/signin"),
    Language("Слишком много запросов", "Доступ запрещён", "/kabinet/", "/login.php"),
)
Change = Callable[[Shop, Language, random.Random], None]


def add_link(shop: Shop, target: str, reply: Reply) -> None:
    shop.menu.append(target)
    shop.pages[target] = reply


def add_account(shop, language, rng):
    login = f"{language.login}?next={language.account}"
    add_link(shop, language.account, Reply(status=302, location=login))
    shop.pages[login] = Reply("<form><input name=user><input type=password></form>")


def add_closed_directory(shop, language, rng):
    add_link(shop, rng.choice(("/media/", "/go/maker")), Reply(f"<h1>{language.denial}</h1>", rng.choice((401, 403))))


def add_chat(shop, language, rng):
    add_link(shop, "/chat", Reply(status=302, location=rng.choice(("whatsapp://send", "mailto:tea@shop.test"))))


def add_routes(shop, language, rng):
    shop.menu += rng.choice((["#!menu"], ["#/cart"], [f"{path}#/{size}" for path in shop.products for size in "sml"]))


def add_broken_links(shop, language, rng):
    shop.menu += ["/old", shop.product_path.format(404), shop.product_path.format(405)]


def add_aliases(shop, language, rng):
    """Give many old URLs to one page."""
    reply = Reply(status=301, location=rng.choice(("/", *shop.products)))
    for number in range(100, 108):
        add_link(shop, shop.product_path.format(number), reply)


def add_form(shop, language, rng):
    add_link(shop, "/register", Reply(f"<h1>+</h1><ul class=messages></ul><form><input name=mail></form>{SCRIPT}"))


def add_categories(shop, language, rng):
    shop.menu[:0] = ["/green", "/black", "/about"]
    for path, links in (("/green", shop.products[:3]), ("/black", shop.products[3:6]), ("/about", ())):
        shop.pages[path] = shop.build_page(f"<h1>{path}</h1>{link_to(*links)}")


def block(shop, language, rng):
    notice = f"<h1>{language.notice}</h1>{rng.choice(('', REQUEST_ID))}"
    shop.pages["/verify"] = Reply(notice)
    shop.block = rng.choice((Reply(notice), Reply("", 202), Reply(status=302, location="/verify"), Reply(notice, 406)))
    shop.block_after = rng.randint(2, shop.size - 5)
    shop.is_block_permanent = rng.random() < 0.5


def fail_products(shop, language, rng):
    reply = rng.choice(
        (Reply(f"<h1>{language.denial}</h1>", 403), Reply("", 500), Reply(status=302, location="/login"))
    )
    shop.pages["/login"] = Reply("<form><input type=password></form>")
    shop.pages |= dict.fromkeys(rng.sample(shop.products, rng.randint(1, 6)), reply)


def lose_products(shop, language, rng):
    shop.pages |= dict.fromkeys(rng.sample(shop.products, shop.size // 2), Reply("", 404))


def replace_few_products(shop, language, rng):
    for number, path in enumerate(rng.sample(shop.products, rng.randint(2, 4))):
        shop.pages[path] = Reply(f"<h1>{language.notice}</h1>{rng.choice(('', f'12:0{number}'))}")


def close_category(shop, language, rng):
    add_categories(shop, language, rng)
    shop.menu.insert(rng.randint(1, 2), "/wholesale")
    shop.pages["/wholesale"] = Reply(f"<h1>{language.denial}</h1>", rng.choice((401, 403, 503)))
    shop.hidden = 3


def route_products(shop, language, rng):
    shop.menu += [f"/#/outlet/{number}" for number in range(3)]
    shop.hidden = 3


QUIRKS: list[Change] = [
    add_account,
    add_closed_directory,
    add_chat,
    add_routes,
    add_broken_links,
    add_aliases,
    add_form,
    add_categories,
]
FAULTS: list[Change] = [
    block,
    block,
    block,
    fail_products,
    lose_products,
    replace_few_products,
    close_category,
    route_products,
]


def generate_shop(seed: int, *, is_healthy: bool) -> Shop:
    rng = random.Random(seed)
    language = LANGUAGES[seed % len(LANGUAGES)]
    shop = Shop(size=rng.randint(10, 13), product_path=rng.choice(PRODUCT_PATHS))
    for change in rng.sample(QUIRKS, 3) + ([] if is_healthy else [FAULTS[seed // 2 % len(FAULTS)]]):
        change(shop, language, rng)
    return shop


async def test_the_verdict_is_complete_exactly_if_no_product_is_missing(tmp_path):
    violations = []
    with closing(World(tmp_path / "ledger.sqlite")) as world:
        async with open_parser(max_processes=1) as parser:
            crawl = ShopCrawler(world, parser).crawl
            for seed in range(SEEDS):
                spec = (PRICES, HEADINGS)[seed % 2]
                shop = generate_shop(seed, is_healthy=True)
                outcome = await crawl(shop, spec)
                if outcome.products != shop.size or outcome.alarms:
                    violations.append((seed, "healthy", outcome.products, outcome.alarms))
                shop = generate_shop(seed, is_healthy=False)
                outcome = await crawl(shop, spec, is_one_worker=seed % 3 > 0)
                # A few notices prove nothing, because those products may have been discontinued.
                is_reported = not outcome.report.is_complete or outcome.alarms.get("bare_pages", 5) < 5
                if outcome.products < shop.size + shop.hidden and not is_reported:
                    violations.append((seed, "complete with rows missing", outcome.products, shop.size, shop.block))
    assert not violations, "\n".join(map(str, violations))
