"""The ``sitecustomize`` that observes and paces a run under ``swarm python``. See ``Caller.add_probe``."""

import _thread
import atexit
import os
import signal
import sys
import time

COUNTS = "swarm.apps.programs.counts"
DIRECTORY = os.path.dirname(__file__)
POLL_S = 0.02
COMMAND = " ".join(sys.orig_argv)


def read_setting(name: str) -> int:
    with open(f"{DIRECTORY}/{name}") as file:
        return int(file.read())


def find_counts():
    module = sys.modules.get(COUNTS)
    return module if hasattr(module, "WORK") else None


def count_calls() -> tuple[int, int]:
    """Return the numbers of calls that have finished on the own lane and on workers."""
    counts = find_counts()
    if counts is None:
        return 0, 0
    return counts.OWN_WORK.calls, sum(work.calls for work in counts.WORK.values())


def save_counts(pid: int) -> None:
    if os.getpid() == pid and any(count_calls()):
        with open(f"{DIRECTORY}/calls", "w") as file:
            print(*count_calls(), file=file)


def kill_if_due(pid: int, calls: int) -> None:
    if os.getpid() == pid and sum(count_calls()) >= calls:
        for thread in sys.modules["threading"].enumerate():
            if thread.name == "pool_settings":  # without its record, no result can be reused
                thread.join()
        os.killpg(0, signal.SIGKILL)


def watch_calls(calls: int) -> None:
    while True:
        kill_if_due(os.getpid(), calls)
        time.sleep(POLL_S)


def release_own_lane(wait_s: int) -> None:
    """Wait until a worker has returned a result, or the pool has found a reason to keep calls here."""
    counts = find_counts()
    deadline = time.monotonic() + wait_s
    while not (counts.WORK or counts.POOLS.staying or counts.POOLS.obstacles) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    os.mkdir(f"{DIRECTORY}/released")


def wait_for_release() -> None:
    parent = os.getppid()
    while not os.path.exists(f"{DIRECTORY}/released") and os.getppid() == parent:
        time.sleep(POLL_S)


def hold_fork() -> None:
    if sys._getframe(1).f_globals["__name__"].endswith((".popen_fork", ".forkserver")):
        wait_for_release()


def main() -> None:
    is_spawned = "spawn_main" in COMMAND or "popen_loky_posix" in COMMAND
    is_program = os.getpid() == os.getsid(0) and find_counts() is not None
    atexit.register(save_counts, os.getpid())
    if calls := read_setting("kill_after"):
        if "resource_tracker" in COMMAND:
            os.setpgid(0, 0)  # it must survive the kill, to remove the program's semaphores
        elif is_program:
            _thread.start_new_thread(watch_calls, (calls,))
            atexit.register(kill_if_due, os.getpid(), calls)
    if wait_s := read_setting("wait_s"):
        os.register_at_fork(after_in_child=hold_fork)
        if is_program:
            _thread.start_new_thread(release_own_lane, (wait_s,))
        elif is_spawned:
            wait_for_release()
    if cores := read_setting("cores"):
        os.sched_getaffinity = lambda pid, get=os.sched_getaffinity: get(pid) | set(range(cores))


if __name__ == "sitecustomize":
    main()
