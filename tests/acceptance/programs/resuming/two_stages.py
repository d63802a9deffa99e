"""A job of two stages that kills itself at the point that DIE names. Each call returns a mark of its own run."""

import logging
import os
import shutil
import signal
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path


def square(number):
    Path(f"results/{number}.txt").write_text(str(number**2))
    logging.FileHandler("results/log").emit(logging.makeLogRecord({"msg": "squared"}))
    print("squared")
    return os.urandom(8).hex()


def scale(source):
    source.with_suffix(".out").write_text(source.read_text() + Path("results/total").read_text())
    source.unlink()
    return os.urandom(8).hex()


def reach(point, mark=None):
    if mark:
        sys.stderr.write(f"mark {point} {mark}\n")
    if os.environ.get("DIE") == point:
        os.kill(os.getpid(), signal.SIGKILL)


if "clean" in sys.argv:
    shutil.rmtree("results", ignore_errors=True)
os.makedirs("results", exist_ok=True)
if "clean" in sys.argv:
    Path("results/log").write_text("header\n")
with ProcessPoolExecutor() as pool:
    for index, mark in enumerate(pool.map(square, range(6))):
        reach(f"a{index}", mark)
    Path("results/total").write_text(str(sum(int(path.read_text()) for path in Path("results").glob("*.txt"))))
    reach("middle")
    for index, future in enumerate([pool.submit(scale, Path(f"results/{number}.txt")) for number in range(6)]):
        reach(f"b{index}", future.result())
Path("results/report").write_text(Path("results/3.out").read_text())
reach("end")
print("done")
