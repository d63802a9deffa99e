from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from protego import Protego

from swarm.apps.crawler.web.robots import MAX_ROBOTS_BYTES, RobotsRules, decode_robots, reduce_robots
from swarm.system.net.urls import canonical

SITE = "https://shop.example"


def allowed(text: str, path: str) -> bool:
    """Reduce a robots.txt as the root does, then check a path as a worker does."""
    return RobotsRules(reduce_robots(text)).allowed(SITE + path)


def test_empty_file_allows_everything() -> None:
    assert reduce_robots("") == ""
    assert allowed("", "/anything")


def test_wildcard_group_is_the_fallback() -> None:
    text = "User-agent: *\nDisallow: /private\n\nUser-agent: otherbot\nDisallow: /\n"

    assert not allowed(text, "/private/1")
    assert allowed(text, "/public")


def test_own_group_overrides_wildcard_group() -> None:
    text = "User-agent: *\nDisallow: /\n\nUser-agent: Task-Swarm\nDisallow: /private\n"

    assert allowed(text, "/public")
    assert not allowed(text, "/private")


def test_empty_own_group_overrides_wildcard_group() -> None:
    assert allowed("User-agent: *\nDisallow: /\n\nUser-agent: task-swarm\nDisallow:\n", "/")
    assert allowed("User-agent: *\nDisallow: /\n\nUser-agent: task-swarm\n", "/")


def test_agent_version_is_ignored() -> None:
    assert not allowed("User-agent: task-swarm/1.0\nDisallow: /x\n", "/x")


@pytest.mark.parametrize("name", ["task", "task-swarm-images", "swarm", "a task-swarm"])
def test_similar_agent_name_does_not_match(name: str) -> None:
    assert allowed(f"User-agent: {name}\nDisallow: /\n", "/")


def test_groups_for_the_same_agent_are_merged() -> None:
    text = (
        "User-agent: task-swarm\nDisallow: /a\n\nUser-agent: x\nDisallow: /\n\nUser-agent: task-swarm\nDisallow: /b\n"
    )

    assert not allowed(text, "/a")
    assert not allowed(text, "/b")
    assert allowed(text, "/c")


def test_agents_on_following_lines_share_a_group() -> None:
    assert not allowed("User-agent: x\nUser-agent: task-swarm\nUser-agent: y\nDisallow: /a\n", "/a")


def test_the_longest_matching_rule_wins_and_allow_wins_a_tie() -> None:
    text = "User-agent: *\nDisallow: /shop\nAllow: /shop/open\nDisallow: /tie\nAllow: /tie\nDisallow: /*.pdf$\n"

    assert not allowed(text, "/shop/closed")
    assert allowed(text, "/shop/open/1")
    assert allowed(text, "/tie")
    assert not allowed(text, "/a/b.pdf")
    assert allowed(text, "/a/b.pdf?x=1")


def test_reduced_file_has_only_our_group_and_sitemaps() -> None:
    text = (
        "Sitemap: https://shop.example/map.xml\n"
        "User-agent: *\nDisallow: /p # private\nCrawl-delay: 2\n"
        "User-agent: z\nDisallow: /z"
    )

    assert (
        reduce_robots(text)
        == "User-agent: task-swarm\nDisallow: /p\nCrawl-delay: 2\nSitemap: https://shop.example/map.xml\n"
    )


def test_a_crawl_delay_is_read_and_capped() -> None:
    assert RobotsRules(reduce_robots("User-agent: *\nCrawl-delay: 2.5\n")).crawl_delay_s == 2.5
    assert RobotsRules(reduce_robots("User-agent: *\nCrawl-delay: 1e99\n")).crawl_delay_s == 86_400
    assert RobotsRules(reduce_robots("User-agent: *\nCrawl-delay: soon\n")).crawl_delay_s is None
    assert RobotsRules(reduce_robots("User-agent: *\nCrawl-delay: nan\n")).crawl_delay_s is None


def test_robots_txt_itself_is_always_allowed() -> None:
    assert allowed("User-agent: *\nDisallow: /\n", "/robots.txt")


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_all_line_endings_are_accepted(end: str) -> None:
    assert not allowed(end.join(["User-agent: *", "Disallow: /a", ""]), "/a")


@pytest.mark.parametrize(
    ("url", "rule", "same"),
    [
        ("/caf%C3%A9", "/café", True),
        ("/café", "/caf%c3%a9", True),
        ("/a/b", "/a%2Fb", False),
        ("/a%2Fb", "/a/b", False),
        ("/a%2fb", "/a%2Fb", True),
        ("/a?b", "/a%3Fb", False),
        ("/a%3Fb", "/a?b", False),
        ("/a%3fb", "/a%3Fb", True),
        ("/%62%61z", "/baz", True),
        ("/~joe/", "/%7Ejoe/", True),
        ("/a b", "/a%20b", True),
        ("/a\u2028b", "/a\u2028b", True),
    ],
)
def test_percent_encoding_follows_rfc_9309(url: str, rule: str, same: bool) -> None:
    assert allowed(f"User-agent: *\nDisallow: {rule}\n", canonical(SITE + url).removeprefix(SITE)) is not same


@pytest.mark.parametrize("between", ["Crawl-delay: 5", "Sitemap: https://shop.example/map.xml", "Noindex: /x", ""])
def test_only_a_rule_ends_the_list_of_agents(between: str) -> None:
    text = f"User-agent: task-swarm\n{between}\nUser-agent: otherbot\nDisallow: /a\n\nUser-agent: *\nDisallow: /b\n"

    assert not allowed(text, "/a")
    assert allowed(text, "/b")


def test_a_crawl_delay_is_for_the_agents_right_above_it() -> None:
    text = "User-agent: slowbot\nCrawl-delay: 60\n\nUser-agent: x\nUser-agent: *\nDisallow: /a\nCrawl-delay: 2\n"

    assert RobotsRules(reduce_robots(text)).crawl_delay_s == 2
    assert RobotsRules(reduce_robots(text.removesuffix("Crawl-delay: 2\n"))).crawl_delay_s is None


TEXT = "User-agent: *\nDisallow: /ä\n"


@pytest.mark.parametrize(
    "body",
    [
        b"\xef\xbb\xbf" + TEXT.encode(),
        b"\xef\xbb" + TEXT.encode(),
        b"\xff\xfe" + TEXT.encode(),
        TEXT.encode("utf-16"),
        b"\xfe\xff" + TEXT.encode("utf-16-be"),
        TEXT.encode("utf-16-le"),
        TEXT.encode("utf-16-be"),
    ],
    ids=["utf-8", "half-a-mark", "wrong-mark", "utf-16", "utf-16-be", "no-mark-le", "no-mark-be"],
)
def test_a_byte_order_mark_and_utf_16_are_read(body: bytes) -> None:
    assert not allowed(decode_robots(body), "/%C3%A4/1")
    assert allowed(decode_robots(body), "/a")


def test_latin_1_path_is_matched_by_its_bytes() -> None:
    text = decode_robots("User-agent: *\nDisallow: /ä\nDisallow: /b\n".encode("latin-1"))

    assert not allowed(text, "/%E4/1")
    assert not allowed(text, "/b")
    assert allowed(text, "/a")


@pytest.mark.slow
def test_truncated_file_drops_its_partial_line() -> None:
    rules = b"User-agent: *\n" + b"Disallow: /abcdefgh\n" * 40_000
    text = decode_robots(rules[:MAX_ROBOTS_BYTES])

    assert text.endswith("Disallow: /abcdefgh\n")
    assert not allowed(text, "/abcdefgh")


def test_html_response_allows_everything() -> None:
    assert allowed("<!doctype html><html><body>Disallow: everything? user-agent</body></html>", "/")


# ── fuzz ──────────────────────────────────────────────────────────────────────────────────────────────────────────

DELAY = "Crawl-delay: 3"
agents = st.sampled_from(["*", "task-swarm", "Task-Swarm", "otherbot", "zbot"])
paths = st.text(alphabet="ab/*$", min_size=0, max_size=6).map(lambda text: "/" + text)
lines = st.one_of(
    agents.map(lambda agent: f"User-agent: {agent}"),
    st.tuples(st.sampled_from(["Allow", "Disallow", "disalow", "DISALLOW "]), paths).map(
        lambda both: f"{both[0]}: {both[1]}"
    ),
    st.sampled_from(["", "# a remark", DELAY, "Sitemap: https://x.example/", "Host: x", "Disallow:", "Disallow /a"]),
)


@given(st.lists(lines, max_size=12), st.text(alphabet="ab/", max_size=6))
def test_reduction_preserves_protego_results(chosen: list[str], path: str) -> None:
    text = "\n".join(chosen)
    rules = Protego.parse("\n".join(line for line in chosen if line != DELAY))  # in Protego, a delay ends an agent list

    assert allowed(text, f"/{path}") == rules.can_fetch(f"{SITE}/{path}", "task-swarm")
    assert RobotsRules(reduce_robots(text)).crawl_delay_s == Protego.parse(text).crawl_delay("task-swarm")


@given(st.binary(max_size=400))
def test_fuzzed_file(body: bytes) -> None:
    rules = RobotsRules(reduce_robots(decode_robots(body)))

    assert rules.allowed(f"{SITE}/a") in (True, False)
    assert rules.crawl_delay_s is None or 0 <= rules.crawl_delay_s <= 86_400


@given(st.text(max_size=200))
def test_reduction_is_idempotent(text: str) -> None:
    assert reduce_robots(reduce_robots(text)) == reduce_robots(text)
    assert reduce_robots(reduce_robots(f"User-agent: *\n{text}")) == reduce_robots(f"User-agent: *\n{text}")


def test_reduction_keeps_sitemaps() -> None:
    text = (
        "Sitemap: https://shop.example/a.xml\r\nUser-agent: other\nDisallow: /\n sitemap:https://shop.example/b.xml \n"
    )

    assert RobotsRules(reduce_robots(text)).sitemaps == ("https://shop.example/a.xml", "https://shop.example/b.xml")
    assert RobotsRules(reduce_robots(text)).allowed("https://shop.example/x")
    assert RobotsRules(reduce_robots("Sitemap: /relative.xml\nSitemap: javascript:x\n")).sitemaps == ("/relative.xml",)


@pytest.mark.parametrize(
    ("line", "url"),
    [
        ("Sitemap: https://shop.example/a.xml # products", "https://shop.example/a.xml"),
        ("Sitemap : https://shop.example/a.xml", "https://shop.example/a.xml"),
        ("Sitemap: https://shop.example/käse.xml", "https://shop.example/k%C3%A4se.xml"),
        ("Allow: /\rSite-map: a%3F.xml\r", "a%3F.xml"),
    ],
)
def test_sitemap_lines_are_parsed_like_other_lines(line: str, url: str) -> None:
    assert RobotsRules(reduce_robots(line)).sitemaps == (url,)


def test_all_sitemap_lines_are_read() -> None:
    assert (
        len(RobotsRules(reduce_robots("".join(f"Sitemap: /{number}.xml\n" for number in range(2_000)))).sitemaps)
        == 2_000
    )
