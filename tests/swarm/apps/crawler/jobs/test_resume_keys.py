"""Resume keys stay the same: those of earlier releases, and those of jobs that do not use a new option."""

from __future__ import annotations

import msgspec

from swarm.apps.crawler.jobs import resume_keys
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import compute_key
from swarm.apps.crawler.jobs.resume_keys import rules_key
from swarm.wire import CrawlRules, RequestOptions, encode

START = ("https://shop.example/",)
RELEASED_KEY = (
    "CrawlRules(start=('https://shop.example/',), scope='host', include=(), exclude=(), depth=2, max_pages=100000, "
    "since=None)"
)


class FutureRules(CrawlRules, frozen=True):
    flag: bool = False
    mapping: dict[str, str] = msgspec.field(default_factory=dict)


def test_new_rules_change_the_key_only_when_they_are_set() -> None:
    assert rules_key(CrawlRules(START, depth=2)) == rules_key(FutureRules(START, depth=2)) == RELEASED_KEY
    assert rules_key(FutureRules(START, depth=2, flag=True)) != RELEASED_KEY


def test_request_options_are_encoded_without_their_defaults() -> None:
    options = RequestOptions(headers={"a": "1"}, cookies={"b": "2"}, proxy="http://proxy.example:3128")
    assert encode(options) == b'{"headers":{"a":"1"},"cookies":{"b":"2"},"proxy":"http://proxy.example:3128"}'


def test_files_of_release_5f68e80e_are_found(monkeypatch) -> None:
    """The expected names were recorded from that release."""
    monkeypatch.chdir("/")
    monkeypatch.delenv("SWARM_URL", raising=False)
    rules = {"exclude": ["/x/*"], "depth": 2}
    call = JobDefinition("crawl", ["http://site/a"], {"extract": {"title": "h1::text"}, **rules}, interface="python")
    payment = {"label": ["eu"], "reward": "1gwei", "budget": "1eth", "settle": "channel", "trusted_only": True}
    spider = JobDefinition("submit", (), payment)

    files = [
        resume_keys.find_calls(call, rules, {"headers": {"A": "1"}})[0],
        resume_keys.find_spider(spider, ["crawl", "quotes", "-a", "tag=tea"]),
    ]

    assert [file.path.name for file in files] == [
        "a44d4165c7a6d66fc35f4d7f1bf87347",
        "225ebc5a346787bd84bec8b9369c80f0",
    ]


def test_key_depends_only_on_the_options_that_define_the_job() -> None:
    def key_of(**values: object) -> str:
        return compute_key(JobDefinition("crawl", START, {"extract": {"t": "h1"}, **values}), None)

    assert (
        key_of() == key_of(rate=5, name="shop", scope="host", trusted_only=False) == "7f6f3660504c5828c026d6b97187d76c"
    )
    assert len({key_of(), key_of(depth=2), key_of(label="eu"), key_of(each="li"), key_of(reward="1gwei")}) == 5
