"""The causes of failed connections, found in a test internet."""

from __future__ import annotations

import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

import pytest

from harness.network.internet import Host, new_internet
from harness.scene import Scene
from swarm.cli.doctor.connectivity import check_connectivity
from swarm.cli.doctor.finding import Finding, FindingLevel
from swarm.client.peer_access import probe_peer
from swarm.system.net.causes import Cause
from swarm.system.net.diagnosis import diagnose
from swarm.wire import PeerSettings

pytestmark = pytest.mark.netns

T = TypeVar("T")
PORT = 8765


def call_on(host: Host, function: Callable[[], T]) -> T:
    with host.entered():
        return function()


def check_from(host: Host, url: str) -> dict[str, Finding]:
    return call_on(host, lambda: {finding.check: finding for finding in check_connectivity(url)})


def test_each_cause_is_named() -> None:
    with new_internet() as internet:
        server = internet.add_host("server", ipv6=True)
        ipv6_only = internet.add_host("six", ipv4=False, ipv6=True)
        offline = internet.add_host("offline", ipv4=False)
        other_home = internet.add_router("other")
        home = internet.add_router("home")
        laptop = home.add_host("laptop")
        cases = [
            (laptop, "localhost", Cause.LOOPBACK, False),
            (laptop, other_home.add_host("root").ipv4, Cause.PRIVATE_SILENT, False),
            (laptop, "10.1.2.3", Cause.PRIVATE_SILENT, False),
            (laptop, home.add_host("printer").ipv4, Cause.PRIVATE_REFUSED, False),
            (laptop, "100.64.1.1", Cause.CARRIER_NAT, False),
            (laptop, server.ipv4, Cause.PUBLIC_REFUSED, True),
            (server, other_home.wan.ipv4, Cause.PUBLIC_SILENT, False),
            (laptop, f"[{server.ipv6}]", Cause.NO_IPV6, False),
            (ipv6_only, server.ipv4, Cause.NO_IPV4, False),
            (ipv6_only, f"[{server.ipv6}]", Cause.PUBLIC_REFUSED, False),
            (offline, server.ipv4, Cause.NO_NETWORK, False),
            (offline, "root.invalid", Cause.NO_DNS, False),
            (offline, "x" * 64, Cause.UNKNOWN_NAME, False),
        ]

        def find_cause(host: Host, target: str) -> tuple[Cause, bool] | None:
            diagnosis = call_on(host, lambda: diagnose(f"http://{target}:{PORT}"))
            return None if diagnosis is None else (diagnosis.cause, diagnosis.may_be_nat_loopback)

        with ThreadPoolExecutor(len(cases)) as pool:
            found = list(pool.map(lambda case: find_cause(case[0], case[1]), cases))
        assert found == [(cause, mentions_nat_loopback) for _, _, cause, mentions_nat_loopback in cases]

        with call_on(server, lambda: socket.create_server((server.ipv4, PORT))):
            assert find_cause(laptop, server.ipv4) is None


def test_private_addresses_of_a_public_root_are_not_probed() -> None:
    with new_internet() as internet:
        server = internet.add_host("server")
        laptop = internet.add_router("home").add_host("laptop")
        hosts = ("127.0.0.1", laptop.ipv4, server.ipv4)
        peer = PeerSettings(id="root", addrs=tuple(f"/ip4/{host}/tcp/4001" for host in hosts), ipfs=None, topic="tasks")

        def list_probed(root: str) -> list[str]:
            access = call_on(laptop, lambda: probe_peer(f"http://{root}:{PORT}", peer, websockets_pass=True))
            return [endpoint.partition(":")[0] for endpoint in access.ports]

        assert list_probed(server.ipv4) == [server.ipv4]
        assert list_probed(laptop.ipv4) == [laptop.ipv4, server.ipv4]


def test_doctor_accepts_a_forwarded_port_from_outside_and_only_warns_inside(scene: Scene) -> None:
    internet = scene.closing.enter_context(new_internet())
    router = internet.add_router("home")
    machine = router.add_host("root")
    friend = internet.add_router("friend").add_host("laptop")
    router.forward(PORT, machine)
    public_url = f"https://{router.wan.ipv4}:{PORT}"
    root = scene.root("--public-url", public_url, "--p2p", "off", netns=machine, host=machine.ipv4, port=PORT)
    friend.add_counter("private", f"ip daddr {machine.ipv4}")

    assert {finding.verdict for finding in check_from(friend, root.login_url).values()} == {FindingLevel.OK}
    assert friend.read_counter("private") == 0

    inside = check_from(machine, root.login_url.replace(router.wan.ipv4, machine.ipv4))["public door"]
    assert inside.verdict is FindingLevel.WARNING
    assert inside.next_step == f"test it from another network: swarm doctor --url '{root.login_url}'"
