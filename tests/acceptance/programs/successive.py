"""Successive pools, each of which leaves as much behind as it can. Each line is what a new pool finds."""

import json
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

CALLS = []


class Settings:
    level = 0


def initialize(number):
    Settings.level += number
    os.environ[f"POOL_{number}"] = "set"


def list_processes():
    return sorted(path.read_text().strip() for path in Path("/proc").glob("[0-9]*/comm"))


def chatter():
    main = threading.main_thread().ident
    while sys._current_frames()[main].f_code.co_name != "serve":  # the call's own report may take any time
        time.sleep(0.01)
    time.sleep(0.2)
    while True:
        print("from an earlier pool", flush=True)
        time.sleep(0.001)


def inspect_and_soil(number):
    CALLS.append(number)
    files = [Path(tempfile.gettempdir(), "left.txt"), Path("/dev/shm/left"), Path.home() / ".cache/left/file"]
    found = {
        "sandbox": Path("/proc/1/stat").read_text().split()[21],  # the time of its start
        "calls": list(CALLS),
        "level": Settings.level,
        "variables": [name for name in ("POOL_1", "POOL_2", "POOL_3", "SOILED") if name in os.environ],
        "library": getattr(json, "soiled", False),
        "directory": os.path.basename(os.getcwd()),
        "threads": [thread.name for thread in threading.enumerate() if thread.name == "soiled"],
        "sleeps": list_processes().count("sleep"),
        "files": [str(file) for file in files if file.exists()],
        "signals": sorted(signal.pthread_sigmask(signal.SIG_BLOCK, [])),
    }
    json.soiled = True
    os.environ["SOILED"] = "yes"
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("left")
    subprocess.Popen(["sleep", "600"], start_new_session=True)
    late = threading.Thread(target=chatter)
    late.name = "soiled"
    late.daemon = True
    late.start()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    return found


if __name__ == "__main__":
    for number in (1, 2, 3):
        with multiprocessing.Pool(1, initialize, [number]) as pool:
            sys.stdout.write(json.dumps(pool.apply(inspect_and_soil, [number])) + "\n")
        time.sleep(0.3)
