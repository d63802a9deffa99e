"""Convert each file in data/ into one in out/. The argument is the time that a call takes."""

import multiprocessing
import sys
import time
from pathlib import Path

import words


def convert(path, seconds):
    text = words.shout(path.read_text())
    with Path("out", path.name).open("w") as file:
        file.write(text[:1])
        file.flush()
        time.sleep(seconds)
        file.write(text[1:])
    return len(text)


if __name__ == "__main__":
    Path("out").mkdir(exist_ok=True)
    with multiprocessing.Pool() as pool:
        print(pool.starmap(convert, [(path, float(sys.argv[1])) for path in sorted(Path("data").iterdir())], 1))
