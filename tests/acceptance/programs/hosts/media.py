"""Use a conda environment's NumPy and ffmpeg, and the end of a large file."""

import multiprocessing
import socket
import subprocess
import sys

import numpy as np


def work(number):
    source = f"testsrc=size=64x48:rate=1:duration={number}"
    subprocess.run(["ffmpeg", "-v", "error", "-y", "-f", "lavfi", "-i", source, f"out/{number}.gif"], check=True)
    with open("large.bin", "rb") as file:
        file.seek(-8, 2)
        return int(np.frombuffer(file.read(), np.uint8).sum()) * number, socket.gethostname()


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        values, hosts = zip(*pool.map(work, range(1, 13), 1), strict=True)
    print(values)
    print("hosts:", *sorted(set(hosts)), file=sys.stderr)
