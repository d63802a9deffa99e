"""Write the programs' inputs into the working directory. This runs in the programs' environment."""

import contextlib
import sqlite3
import tarfile
from pathlib import Path

import cv2
import h5py
import netCDF4
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pysam

for number in range(4):
    pixels = np.arange(64, dtype="uint8").reshape(8, 8) + number
    Path(f"{number}.txt").write_text("".join(f"line {line}\n" for line in range(number + 5)))
    Path(f"{number}.csv").write_text(f"kind,size\na,{number}\nb,2\na,3\n")
    Path(f"{number}.xml").write_text(f"<item>{number}</item>")
    Path(f"{number}.fa").write_text(f">chr1\n{'ACGT' * (number + 1)}\n")
    pysam.faidx(f"{number}.fa")
    cv2.imwrite(f"{number}.png", pixels)
    cv2.imwrite(f"{number}.tif", pixels)
    np.save(f"{number}.npy", pixels)
    pq.write_table(pa.table({"size": [number, 7]}), f"{number}.parquet")
    with h5py.File(f"{number}.h5", "w") as file:
        file["pixels"] = pixels
    with netCDF4.Dataset(f"{number}.nc", "w") as dataset:
        dataset.title = f"run {number}"
    with contextlib.closing(sqlite3.connect(f"{number}.sqlite")) as database:
        database.execute(f"CREATE TABLE items AS SELECT {number + 1} AS size")
    with tarfile.open(f"{number}.tar", "w") as archive:
        archive.add(f"{number}.txt")
