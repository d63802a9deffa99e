# swarm: --files data --files results
"""Calls that read, write, append to, rename and delete files, with multiprocessing.Pool."""

import multiprocessing
from pathlib import Path


def convert(name):
    source = Path("data", name)
    Path("results", name).write_text(source.read_text().upper())
    with Path("results/log").open("a") as log:
        print("converted", file=log)
    source.unlink()
    return name


def archive(name):
    Path("results", name).rename(Path("data", f"{name}.old"))


if __name__ == "__main__":
    for directory in ("data", "results"):
        Path(directory).mkdir()
    for tea in ("assam", "sencha"):
        Path("data", tea).write_text(f"{tea} tea")
    with multiprocessing.Pool(2) as pool:
        print(pool.map(convert, ["assam", "sencha"]))
        Path("data/matcha").write_text("a later file")
        print(pool.apply(convert, ["matcha"]))
        pool.apply(archive, ["assam"])
