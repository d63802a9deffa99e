"""The caller's CPU time for a call of one second, while many processes run in place on this machine.

    swarm python --on 'env SWARM_PROCESSES=64 SWARM_CORES=64' --no-local run_many.py 64

It counts the program, its broker, its hub and the agent, but not the worker. Start no other program meanwhile.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
import sys
import time

import psutil

WARM_UP_ROUNDS = 16
ROUNDS = 15


def list_processes() -> list[psutil.Process]:
    """Return the processes that have started from this directory since this one, apart from the worker's."""
    found = []
    started_at = psutil.Process().create_time()
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.create_time() < started_at or process.environ().get("PWD") != os.environ["PWD"]:
                continue
            command = " ".join(process.cmdline())
            if "--agent=" not in command and "swarm.functions" not in command:
                found.append(process)
    return found


if __name__ == "__main__":
    processes = int(sys.argv[1])
    with multiprocessing.Pool() as pool:
        results = pool.imap_unordered(time.sleep, [1] * processes * (WARM_UP_ROUNDS + ROUNDS))
        next(results)
        counted = list_processes()  # this is slow, and results that arrived meanwhile would seem to cost nothing
        list(itertools.islice(results, processes * WARM_UP_ROUNDS - 1))
        before = [sum(one.cpu_times()[:2]) for one in counted]
        started_at = time.monotonic()
        calls = len(list(results))
        shares = [1000 * (sum(one.cpu_times()[:2]) - old) / calls for one, old in zip(counted, before, strict=True)]
        print(f"{calls / (time.monotonic() - started_at):.0f} calls/s")
    print(f"{sum(shares):.1f} ms per call:", " + ".join(f"{share:.1f}" for share in shares))
