"""Create inputs, or convert each of them. A conversion prints each call's value, and a mark of its own run.

python convert.py WAY [NUMBER=VALUE ...]
"""

import json
import multiprocessing
import os
import subprocess
import sys
from pathlib import Path

import h5py
from PIL import Image

SUFFIXES = {"open": "txt", "Pillow": "png", "h5py": "h5", "subprocess": "txt"}


def create(way, number, value, directory="data"):
    path = f"{directory}/{number}.{SUFFIXES[way]}"
    if value is None:
        Path(path).write_text("damaged")
    elif way == "Pillow":
        Image.new("L", (8, 8), value).save(path)
    elif way == "h5py":
        with h5py.File(path, "w") as file:
            file["value"] = value
    else:
        Path(path).write_text(str(value))


def read(way, path):
    if way == "Pillow":
        with Image.open(path) as image:
            return image.getpixel((0, 0))
    if way == "h5py":
        with h5py.File(path) as file:
            return int(file["value"][()])
    if way == "subprocess":
        return int(subprocess.check_output(["cat", path]))
    return int(Path(path).read_text())


def convert(way, number):
    try:
        value = read(way, f"data/{number}.{SUFFIXES[way]}")
    except (OSError, ValueError):
        value = None
    Path(f"results/{number}.txt").write_text(str(value))
    if way != "h5py":  # it rewrites parts of its files, so its calls would run again
        create(way, number, value, "results/copies")
    return value, os.urandom(8).hex()


if __name__ == "__main__":
    way, *assignments = sys.argv[1:]
    for directory in ("data", "results/copies"):
        os.makedirs(directory, exist_ok=True)
    for assignment in assignments:
        number, _, value = assignment.partition("=")
        create(way, number, json.loads(value))
    if not assignments:
        with multiprocessing.Pool(2) as pool:
            print(json.dumps(pool.starmap(convert, [(way, number) for number in range(len(os.listdir("data")))])))
