"""Convert all photographs with a pool, or the one that GNU parallel names. ``--make COUNT`` creates them."""

from __future__ import annotations

import os
import sys

from PIL import Image, ImageFilter

SIZE = (2000, 1500)


def make_photographs(count: int) -> None:
    """Write parts of a random picture, which compress about as well as photographs."""
    noise = Image.frombytes("RGB", (200, 150), os.urandom(90_000))
    picture = noise.resize((SIZE[0] + count, SIZE[1]), Image.Resampling.BICUBIC)
    for number in range(count):
        picture.crop((number, 0, number + SIZE[0], SIZE[1])).save(f"photos/{number}.jpg", quality=85)


def convert(name: str) -> None:
    with Image.open(f"photos/{name}") as image:
        image.resize((800, 600), Image.Resampling.LANCZOS).filter(ImageFilter.SHARPEN).save(f"out/{name}")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--make"]:
        make_photographs(int(sys.argv[2]))
    elif sys.argv[1:]:
        convert(sys.argv[1])
    else:
        import multiprocessing

        with multiprocessing.Pool() as pool:
            pool.map(convert, sorted(os.listdir("photos")))
