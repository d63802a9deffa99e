"""A program that uses one resource of a worker: guest.py FUNCTION ARGUMENT..., with a call for each argument."""

import os
import random
import subprocess
import sys
import time

from lab import open_executor, report


def burn(duration_s):
    """Compute in four processes, which reset their affinity as some libraries do."""
    program = f"""import os, time
os.sched_setaffinity(0, range(os.cpu_count()))
end = time.monotonic() + {duration_s}
while time.monotonic() < end: pass"""
    for process in [subprocess.Popen([sys.executable, "-c", program]) for _ in range(4)]:
        process.wait()
    return os.environ["OMP_NUM_THREADS"]


def wait_for(path):
    """Leave a daemon, and wait until a file exists."""
    subprocess.Popen(["sleep", "1000"], start_new_session=True)
    while not os.path.exists(path):
        time.sleep(0.05)


def measure(data):
    return len(data)


def main():
    name, *arguments = sys.argv[1:]
    with open_executor() as executor:
        for argument in arguments:
            value = random.randbytes(int(argument)) if name == "measure" else argument
            report(value=executor.submit(globals()[name], value).result())


if __name__ == "__main__":
    main()
