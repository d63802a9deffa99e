"""The guard protects the machine's own network even if its addresses are public. No packet is sent."""

import json
import sys

import pytest

from harness.network.netns import new_namespace

VET = """
import json, sys, trio
from swarm.content.capture import HostUnreachable
from swarm.apps.crawler.web.guard import Guard

async def vet(address, **options):
    try:
        await Guard(**options).vet(address, 80)
    except HostUnreachable as exc:
        return exc.detail

async def main():
    outcomes = {address: [await vet(address), await vet(address, allow_private=True)] for address in sys.argv[1:]}
    print(json.dumps(outcomes))

trio.run(main)
"""
INTERFACES = ["93.184.216.34/24", "2606:4700:1:2::5/128", "8.8.4.4/0"]
REFUSED = ["93.184.216.34", "93.184.216.200", "64:ff9b::5db8:d8c8", "2606:4700:1:2::5", "2606:4700:1:2::99", "8.8.4.4"]
ALLOWED = ["93.184.217.1", "64:ff9b::5db8:d901", "2606:4700:1:3::1", "8.8.8.8"]


@pytest.mark.netns
def test_own_addresses_and_subnets_need_allow_private():
    with new_namespace("campus") as machine:
        machine.run("ip", "link", "add", "cable", "type", "veth", "peer", "other")
        for interface in INTERFACES:
            machine.run("ip", "address", "add", interface, "dev", "cable")

        outcomes = json.loads(machine.run(sys.executable, "-c", VET, *REFUSED, *ALLOWED))

    refusals = {address: [f"{address} is a local address", None] for address in REFUSED}
    assert outcomes == refusals | {address: [None, None] for address in ALLOWED}
