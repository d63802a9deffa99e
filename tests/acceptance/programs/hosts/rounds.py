"""Map rounds of calls that write files. The arguments are a call's length, and the file with the number of rounds."""

import hashlib
import multiprocessing
import random
import sys
import time
from pathlib import Path


def work(number, seconds):
    data = random.Random(number).randbytes(2000)
    with Path(f"out/{number}.bin").open("wb", buffering=0) as file:
        file.write(data[:1000])
        time.sleep(seconds)
        file.write(data[1000:])
    return data


if __name__ == "__main__":
    Path("out").mkdir(exist_ok=True)
    done = 0
    while done < int(Path(sys.argv[2]).read_text()):
        with multiprocessing.Pool() as pool:
            values = pool.starmap(work, [(100 * done + number, float(sys.argv[1])) for number in range(100)], 1)
        print("round", done, hashlib.sha256(b"".join(values)).hexdigest(), flush=True)
        done += 1
