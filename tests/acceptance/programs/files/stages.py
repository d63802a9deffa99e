"""The functions of a pipeline. Importing them creates a directory and a log."""

import logging
import os
import subprocess
from pathlib import Path

DATA = Path(__file__).resolve().parent / "data"
DEPTH = len(Path(__file__).parents)
JOURNAL = logging.getLogger("journal")
os.makedirs("results/upper case", exist_ok=True)
logging.basicConfig(filename="run.log")
with open("results/index.txt", "w") as index:
    index.write("name\n")


def open_journal():
    JOURNAL.addHandler(logging.FileHandler("results/journal.txt"))


def convert(path):
    with open(f"results/upper case/{path.name}", "w") as target:
        subprocess.run(["sed", "s/o/O/g", path], stdout=target, check=True)
    JOURNAL.error("seen")
    return path.stat().st_mtime, path.stat().st_mode, os.listdir(DATA / "empty"), os.getcwd(), Path.home()


def combine(inbox):
    texts = [path.read_text() for path in sorted(Path("results/upper case").iterdir())]
    Path("results/all.txt").write_text(Path("results/separator").read_text().join(texts) * 20_000)
    os.rename(inbox, "results/done")
    return len(Path(__file__).parents) == DEPTH


def fail():
    Path("results/partial.txt").write_text(Path("results/all.txt").read_text()[:50_000])
    raise ValueError
