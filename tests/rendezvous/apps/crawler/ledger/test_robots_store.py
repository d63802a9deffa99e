"""robots.txt rules in the ledger."""

from __future__ import annotations

from harness.ledger import ALICE
from harness.sites import open_site, reply
from rendezvous.apps.crawler.ledger.robots import RETENTION_S, RobotsReader
from rendezvous.apps.crawler.robots.store import RobotsStore
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.ledger.ledger import open_ledger
from tests.rendezvous.apps.crawler.robots.test_cache import DAY_S, RULES, Clock, cache, rules_of


async def test_stored_rules_are_shared_until_they_expire_or_the_root_restarts(database: str) -> None:
    clock = Clock()
    with open_site({"/robots.txt": reply(RULES)}) as site, open_site({}) as other:
        async with open_ledger(database, hooks=LEDGER_HOOKS, clock=clock) as ledger:
            store = RobotsStore(ledger)
            root, second_root = cache(clock, store=store, max_origins=1), cache(clock, store=RobotsStore(ledger))
            fetched = await rules_of(root, site.url)
            await rules_of(root, other.url)
            await store.flush()
            assert root.get_cached(site.url) is None

            clock.now += 100
            for robots in (root, second_root):
                loaded = await rules_of(robots, site.url)
                assert (loaded.rules, loaded.crawl_delay_s, loaded.fresh_s) == (fetched.rules, 2, DAY_S - 100)
            assert len(site.requests) == 1

            restarted_root = cache(clock, store=RobotsStore(ledger))
            await rules_of(restarted_root, other.url)
            assert len(other.requests) == 2

            clock.now += DAY_S - 100
            await rules_of(root, site.url)
            assert len(site.requests) == 2

            clock.now += RETENTION_S
            await store.flush()
            assert list(RobotsReader(ledger.reader).robots([site.url, other.url], since=0)) == [site.url]
            assert RobotsReader(ledger.reader).held_hosts(ALICE) == set()
            assert not RobotsReader(ledger.reader).has_seen_public_only()
