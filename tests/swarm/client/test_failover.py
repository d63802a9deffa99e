"""The client's move to another root, and where its API key may go."""

from __future__ import annotations

import httpx
import pytest

from swarm.client import Client
from swarm.errors import ApiError, ApiUnreachable
from swarm.wire.base import ROOTS_HEADER
from tests.swarm.api_server import StubServer

ONE, TWO, THREE = "https://one.example", "https://two.example", "https://three.example"


class Cluster:
    """Roots behind a mock transport. Each reports its own URL as its status."""

    def __init__(self, *urls):
        self.seed = b"\1" * 32
        self.roots = {url: self.build_root(*urls) for url in urls}
        self.errors = {}
        self.requests = []
        self.now = 0.0

    def build_root(self, *urls, seed=None, term=0):
        root = StubServer()
        root.seed, root.root_urls, root.lists_itself, root.term = seed or self.seed, urls, False, term
        return root

    def handle(self, request):
        url = f"{request.url.scheme}://{request.url.host}"
        if url not in self.roots:
            raise httpx.ConnectError("connection refused")
        root = self.roots[url]
        self.requests.append((url, request.url.path, request.headers.get("Authorization")))
        if request.url.path == "/settings":
            return httpx.Response(200, content=root.settings())
        if isinstance(self.errors.get(url), int):
            return httpx.Response(self.errors[url], text="No server is available")
        if url in self.errors:
            return httpx.Response(503, json={"error": {"code": self.errors[url], "message": "later"}})
        headers = {ROOTS_HEADER: " ".join(root.root_urls)} if len(root.root_urls) > 1 else {}
        return httpx.Response(200, json={"data": {"root": url}}, headers=headers)

    def sleep(self, duration_s):
        self.now += duration_s

    def connect(self, key="secret", **options):
        transport = httpx.MockTransport(self.handle)
        return Client(ONE, key, transport=transport, sleep=self.sleep, clock=lambda: self.now, **options)

    def list_key_holders(self):
        return {url for url, _, authorization in self.requests if authorization}


def test_a_single_root_costs_no_extra_request():
    cluster = Cluster(ONE)
    with cluster.connect() as client:
        client.status()
    assert [path for _, path, _ in cluster.requests] == ["/v1/status"]


def test_client_moves_to_another_root_and_back(caplog):
    cluster = Cluster(ONE, TWO)
    with cluster.connect() as client:
        assert [client.status()["root"] for _ in range(3)] == [ONE] * 3
        assert [path for _, path, _ in cluster.requests].count("/settings") == 1
        one = cluster.roots.pop(ONE)
        assert [client.status()["root"] for _ in range(2)] == [TWO] * 2
        cluster.roots = {ONE: one}
        assert client.status()["root"] == ONE
        assert client.url == ONE
    assert caplog.messages == [
        f"the root at {ONE} was unavailable; continuing at {TWO}",
        f"the root at {TWO} was unavailable; continuing at {ONE}",
    ]


def test_client_learns_of_a_root_that_was_added_later():
    cluster = Cluster(ONE, TWO)
    with cluster.connect() as client:
        client.status()
        cluster.roots = {url: cluster.build_root(ONE, THREE) for url in (ONE, THREE)}
        client.status()
        del cluster.roots[ONE]
        assert client.status()["root"] == THREE


@pytest.mark.parametrize("code", ["ledger_unavailable", "ipfs_unavailable", "shutting_down"])
def test_client_leaves_a_root_that_cannot_serve_it(code, caplog):
    cluster = Cluster(ONE, TWO)
    with cluster.connect() as client:
        client.status()
        cluster.errors[ONE] = code
        assert client.status()["root"] == TWO
        assert bool(caplog.messages) == (code != "ipfs_unavailable")
        cluster.errors[TWO] = code
        with pytest.raises(ApiError, match="later"):
            client.status()


@pytest.mark.parametrize("change", ["another swarm", "outdated copy", "no longer listed"])
def test_key_is_not_sent_to_a_listed_url_that_serves(change):
    cluster = Cluster(ONE, TWO)
    cluster.roots[ONE].term = 1
    with cluster.connect() as client:
        client.status()
        cluster.roots = {
            TWO: {
                "another swarm": cluster.build_root(ONE, TWO, seed=b"\2" * 32, term=1),
                "outdated copy": cluster.build_root(ONE, TWO),
                "no longer listed": cluster.build_root(ONE, THREE, term=1),
            }[change]
        }
        with pytest.raises(ApiUnreachable, match=r"one\.example"):
            client.status()
    assert cluster.list_key_holders() == {ONE}


def test_key_is_not_sent_over_http_after_a_login_over_https():
    cluster = Cluster(ONE, "http://two.example")
    with cluster.connect() as client:
        client.status()
        del cluster.roots[ONE]
        with pytest.raises(ApiUnreachable):
            client.status()
    assert cluster.list_key_holders() == {ONE}


def test_new_client_starts_while_its_root_is_down(tmp_path):
    cluster, file = Cluster(ONE, TWO), tmp_path / "roots.json"
    with cluster.connect(roots_file=file) as client:
        client.status()
    assert b"secret" not in file.read_bytes()
    one = cluster.roots.pop(ONE)
    with cluster.connect(roots_file=file) as client:
        assert client.status()["root"] == TWO
    cluster.roots[ONE] = one
    with cluster.connect(roots_file=file) as client:
        assert client.status()["root"] == ONE


def test_new_client_skips_a_root_that_the_last_one_left(tmp_path):
    cluster, file = Cluster(ONE, TWO), tmp_path / "roots.json"
    with cluster.connect(roots_file=str(file)) as client:
        client.status()
        cluster.errors[ONE], cluster.roots[TWO] = 503, cluster.build_root(TWO)
        assert client.status()["root"] == TWO
    cluster.requests.clear()
    with cluster.connect(roots_file=file) as client:
        assert client.status()["root"] == TWO
    assert cluster.list_key_holders() == {TWO}

    cluster.requests.clear()
    cluster.errors, cluster.roots[TWO] = {}, cluster.build_root(TWO, seed=b"\2" * 32)
    with cluster.connect(roots_file=file) as client:
        assert client.status()["root"] == ONE
    assert cluster.list_key_holders() == {ONE}


def test_key_is_not_sent_to_a_root_that_left_the_cluster():
    cluster = Cluster(ONE, TWO)
    with cluster.connect() as client:
        client.status()
        cluster.roots[ONE] = cluster.build_root(ONE)
        client.status()
        del cluster.roots[ONE]
        with pytest.raises(ApiUnreachable):
            client.status()
    assert cluster.list_key_holders() == {ONE}


def test_another_root_is_tried_even_without_retries():
    cluster = Cluster(ONE, TWO)
    with cluster.connect(patience_s=0, timeout_s=None) as client:
        client.status()
        del cluster.roots[ONE]
        assert client.status()["root"] == TWO


def test_saved_roots_apply_only_to_their_own_login(tmp_path):
    cluster, file = Cluster(ONE, TWO), tmp_path / "roots.json"
    with cluster.connect(roots_file=file) as client:
        client.status()
    del cluster.roots[ONE]
    with cluster.connect("key of a new swarm", roots_file=file) as client, pytest.raises(ApiUnreachable):
        client.status()
    assert cluster.list_key_holders() == {ONE}


@pytest.mark.parametrize("damage", [lambda _: b"", lambda saved: saved.replace(ONE.encode(), THREE.encode())])
def test_damaged_file_is_ignored(tmp_path, damage):
    cluster, file = Cluster(ONE, TWO), tmp_path / "roots.json"
    with cluster.connect(roots_file=file) as client:
        client.status()
    file.write_bytes(damage(file.read_bytes()))
    cluster.roots[THREE] = cluster.build_root(THREE)
    with cluster.connect(roots_file=file) as client:
        assert client.status()["root"] == ONE
