"""Tests for per-job cookie jars."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from harness.ledger import ALICE, BOB, World, new_task
from rendezvous.apps.crawler.ledger.cookies import MAX_BYTES, SaveCookies
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.state.request_options import SECRET_RETENTION_S
from swarm.model import RefusalCode
from swarm.wire import REQUEST_DIGEST_KEY, Cookie


@pytest.fixture
def world(database: str) -> Iterator[World]:
    world = World(database)
    yield world
    world.close()


def cookie(name: str, value: str = "s3cret", domain: str = "shop.example", max_age_s: float = 600) -> Cookie:
    return Cookie(name=name, value=value, domain=domain, path="/", max_age_s=max_age_s)


def save(world: World, lease: LeaseRef, *cookies: Cookie, worker: Any = ALICE) -> Any:
    return world.apply(SaveCookies(worker=worker, task=lease.task, fence=lease.fence, cookies=cookies))


def start(world: World, *hosts: str) -> LeaseRef:
    """Submit a job with one task per host, and grant the first to Alice."""
    world.submit(*(new_task(host=host) for host in hosts))
    (lease,) = world.claim(ALICE)
    return lease


def next_cookies(world: World) -> dict[str, str | None]:
    (grant,) = world.poll(BOB, want=1, partial=True).granted
    return {item.name: item.value for item in grant.task.cookies or ()}


def test_cookies_are_replaced_deleted_and_expired(world: World) -> None:
    lease = start(world, "shop.example", "shop.example")
    save(world, lease, cookie("session"), cookie("flash"), cookie("brief", max_age_s=1))
    save(world, lease, cookie("session", "rotated"), cookie("flash", max_age_s=0))
    world.now += 2
    assert next_cookies(world) == {"session": "rotated"}


def test_only_the_lease_holder_sets_cookies_and_only_for_related_hosts(world: World) -> None:
    lease = start(world, "de.shop.example:8080", "fr.shop.example", "other.example")
    assert save(world, lease, cookie("bob"), worker=BOB).code is RefusalCode.INVALID_ASSIGNEE
    domains = (".shop.example", "de.shop.example", "fr.shop.example", "other.example", ".example")
    save(world, lease, *(cookie(domain, domain=domain) for domain in domains))
    assert [*next_cookies(world), *next_cookies(world)] == [".shop.example"]


@pytest.mark.parametrize(
    ("setter", "domain", "reader", "is_shared"),
    [
        ("a.github.io", ".github.io", "b.github.io", False),
        ("www.gov.uk", "tax.gov.uk", "tax.gov.uk", False),
        ("www.gov.uk", "www.gov.uk", "www.gov.uk", True),
        ("www.jobs.ch", ".jobs.ch", "m.jobs.ch", True),
        ("localhost:8080", "localhost.local", "localhost:8080", True),
    ],
)
def test_sites_under_a_public_suffix_share_no_cookies(
    world: World, setter: str, domain: str, reader: str, is_shared: bool
) -> None:
    save(world, start(world, setter, reader), cookie("session", domain=domain))
    assert ("session" in next_cookies(world)) is is_shared


def test_other_jobs_and_other_logins_have_their_own_jars(world: World) -> None:
    world.submit(new_task(host="shop.example"), new_task(host="shop.example", spec={REQUEST_DIGEST_KEY: "aa"}))
    save(world, world.claim(ALICE)[0], cookie("session"))
    world.submit(new_task(host="shop.example"))
    assert next_cookies(world) == next_cookies(world) == {}


def test_full_jar_keeps_the_oldest_and_newest_cookies(world: World) -> None:
    lease = start(world, "shop.example", "shop.example")
    saved = save(world, lease, cookie("session"), *(cookie(f"seen{number}", "x" * 100) for number in range(150)))
    cookies = next_cookies(world)
    assert (saved.dropped, len(cookies) < 151) == (0, True)
    assert {"session", "seen149"} <= cookies.keys()
    assert len(str(cookies)) < MAX_BYTES


def test_domains_of_one_host_share_the_limit(world: World) -> None:
    lease = start(world, "de.shop.example", "de.shop.example")
    dropped = [
        save(world, lease, *(cookie(domain + "z" * number, "x" * 200, domain) for number in range(25))).dropped
        for domain in (".shop.example", "de.shop.example")
    ]
    assert dropped[0] == 0
    assert 0 < dropped[1] == 50 - len(next_cookies(world))


def test_jar_is_encrypted_and_deleted_when_the_job_ends(world: World) -> None:
    lease = start(world, "shop.example")
    save(world, lease, cookie("session"))
    world.sweep()
    assert "s3cret" not in world.value("SELECT cookies FROM job_cookies")
    world.complete(ALICE, lease)
    world.sweep()
    assert save(world, lease, cookie("late")).code is not None
    assert world.value("SELECT count(*) FROM job_cookies") == 1  # a recheck may still need them
    world.advance(SECRET_RETENTION_S)
    assert world.value("SELECT count(*) FROM job_cookies") == 0
