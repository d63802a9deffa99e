"""The relay that stands in for an inherited socket on Windows."""

import random
import socket
import subprocess
import threading

from harness.patience import TEST_TIMEOUT_S
from swarm.system.process.connected import relay_pipes


def start_relayed(*command):
    own, other = socket.socketpair()
    own.settimeout(TEST_TIMEOUT_S)
    process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    relay_pipes(process, other)
    return process, own


def test_data_larger_than_the_buffers_passes_both_ways_and_closing_ends_the_child():
    data = random.Random(0).randbytes(3_000_000)
    process, sock = start_relayed("cat")

    with sock, sock.makefile("rb") as output:
        sender = threading.Thread(target=sock.sendall, args=(data,))
        sender.start()
        assert output.read(len(data)) == data
        sender.join()

    assert process.wait(TEST_TIMEOUT_S) == 0


def test_socket_ends_when_the_child_dies():
    process, sock = start_relayed("cat")

    process.kill()

    with sock:
        assert sock.recv(1) == b""
    process.wait(TEST_TIMEOUT_S)
