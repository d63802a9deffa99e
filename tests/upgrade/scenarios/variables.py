"""Variables from .env: one that a later call names, and one that only this machine can look up."""

import multiprocessing
import os
from pathlib import Path


def read_region():
    return os.environ["REGION"]


def read_password():
    return os.environ["DB_PW"]


def look_up(name):
    return os.environ.get(name, "a wrong default")


if __name__ == "__main__":
    Path(".env").write_text("REGION=eu-west-1\nDB_PW=hunter22\nOPENAI=sk-q8Zr2LmX0vT5nB7kD3wY\n")
    os.environ.update(line.split("=") for line in Path(".env").read_text().split())
    with multiprocessing.Pool(2) as pool:
        print(pool.apply(read_region), pool.apply(read_password), pool.map(look_up, ["OPENAI"] * 5))
