"""Deferred imports take no feature away from the application."""

import sys

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene

SCRIPT = """
import socket, sys
from swarm.system.process.lazy import import_httpx

import_httpx()
assert not {"trio", "rich", "click"} & sys.modules.keys()
import httpcore, httpx, trio

async def connect(address):
    async with httpx.AsyncClient(), httpcore.AsyncConnectionPool():
        await (await httpcore.TrioBackend().connect_tcp(*address)).aclose()

with socket.create_server(("127.0.0.1", 0)) as server:
    trio.run(connect, server.getsockname())
httpx.main.main(["--help"])
"""


@pytest.mark.slow
def test_httpx_keeps_its_trio_backend_and_its_command_line(tmp_path):
    with Scene(tmp_path) as scene:
        assert scene.start("script", [sys.executable, "-c", SCRIPT]).wait(TEST_TIMEOUT_S) == 0, scene.tails()
