"""Make one call for each process. Calls here last until the host has failed, or has joined and been left idle."""

import argparse
import concurrent.futures
import multiprocessing
import os
import select
import socket

from swarm.apps.programs.demand import DEMAND
from swarm.apps.programs.hosts.client import HUBS

MACHINE = socket.gethostname()


def work(gate):
    if socket.gethostname() == MACHINE:
        select.select([gate], [], [])


def is_decided():
    hosts = [host for hub in HUBS.values() for host in hub.list_hosts()]
    return any(host.error or (host.cores and DEMAND.is_too_low) for host in hosts)


parser = argparse.ArgumentParser()
parser.add_argument("--processes", type=int, default=2)
processes = parser.parse_args().processes
gate, opener = os.pipe()
with concurrent.futures.ProcessPoolExecutor(processes, multiprocessing.get_context("fork")) as pool:
    futures = [pool.submit(work, gate) for _ in range(processes)]
    while concurrent.futures.wait(futures, 0.2).not_done:
        if is_decided():
            os.write(opener, b"x")
for future in futures:
    future.result()
