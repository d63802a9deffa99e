"""Two stages of calls that print, append and write files. The arguments are a seed, and the call after which to die."""

import concurrent.futures
import logging
import multiprocessing
import os
import random
import signal
import socket
import sys
import time
from pathlib import Path

import joblib


def log(line):
    logging.FileHandler("results/log").emit(logging.makeLogRecord({"msg": line}))


def produce(number, delay_s):
    time.sleep(delay_s)
    print("produced", number, flush=True)
    log(f"produced {number}")
    Path(f"results/{number}").write_text(str(number * int(Path("data/factor").read_text())))
    return number, socket.gethostname()


def consume(number, delay_s):
    time.sleep(delay_s)
    value = int(Path(f"results/{number}").read_text()) + 1
    print("consumed", number, value, flush=True)
    log(f"consumed {number}")
    return value, socket.gethostname()


def call(arguments):
    function, *others = arguments
    return function(*others)


def run_stage(interface, function, delays):
    rows = [(function, number, delay_s) for number, delay_s in enumerate(delays)]
    if interface == "joblib":
        yield from joblib.Parallel(2, return_as="generator")(map(joblib.delayed(call), rows))
    elif interface == "executor":
        with concurrent.futures.ProcessPoolExecutor(2) as executor:
            futures = [executor.submit(*row) for row in rows]
            yield from (future.result() for future in futures)
    else:
        with multiprocessing.Pool(2) as pool:
            yield from getattr(pool, interface)(call, rows)


def main(seed, last):
    generator = random.Random(seed)
    os.makedirs("results", exist_ok=True)
    interface = ("map", "imap", "executor", "joblib")[seed % 4]
    hosts = []
    scale = float(os.getenv("SCALE", "1"))
    for function in (produce, consume):
        delays = [generator.choice((0.01, 0.1, 0.1, 0.3, 0.6)) * scale for _ in range(50)]
        values = []
        for value, host in run_stage(interface, function, delays):
            values.append(value)
            hosts.append(host)
            if len(hosts) == last:
                os.kill(os.getpid(), signal.SIGKILL)
        print("values", values, flush=True)
    print("on workers:", hosts.count("sandbox"), file=sys.stderr)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
