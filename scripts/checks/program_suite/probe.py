"""The ``sitecustomize`` of a run under swarm python. It reads the counts of calls, which only a terminal would show."""

import _thread
import atexit
import os
import signal
import sys
import time

#: The module's present name, and its name in release 0.5.0.
COUNTS = ("swarm.dropin.counts", "swarm.dropin.lanes.counts")


def count_calls() -> tuple[int, int]:
    """Return the numbers of calls that have finished on the own lane and on workers."""
    for name in COUNTS:
        counts = sys.modules.get(name)
        if hasattr(counts, "WORK"):
            return counts.OWN_WORK.calls, sum(work.calls for work in counts.WORK.values())
    return 0, 0


def save_counts(pid: int) -> None:
    if os.getpid() == pid and any(count_calls()):
        with open(os.path.dirname(__file__) + "/calls", "w") as file:
            print(*count_calls(), file=file)


def kill_program(calls: int) -> None:
    while sum(count_calls()) < calls:
        time.sleep(0.02)
    os.killpg(0, signal.SIGKILL)


atexit.register(save_counts, os.getpid())
if "resource_tracker" in " ".join(sys.orig_argv):
    os.setpgid(0, 0)  # it must survive the kill, to remove the program's semaphores
elif sys.orig_argv[-1] == "program.py" and os.path.exists("../kill"):
    with open("../kill") as limit:
        _thread.start_new_thread(kill_program, (int(limit.read()),))
if "SWARM_URL" in os.environ:
    # A pool that uses all cores here would take all of the worker's processes, which other programs need too.
    os.sched_getaffinity = lambda _pid: {0, 1, 2, 3}
