"""Twenty ordinary programs, whose inputs and outputs are shared. A host must help each, and find no gap."""

import concurrent.futures
import contextlib
import datetime
import gzip
import mimetypes
import multiprocessing
import os
import platform
import shutil
import socket
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import uuid
import zoneinfo
from pathlib import Path

from driver import map_in_pool, run_checks


def system_tables(item):
    """Use what belongs to the machine: certificates, time zones, MIME types and its own description."""
    ssl.create_default_context()
    platform.platform()
    uuid.uuid4()
    time = datetime.datetime.fromtimestamp(item.number, zoneinfo.ZoneInfo("Europe/Paris"))
    return time.isoformat(), mimetypes.guess_type(item.source("png"))


def skip_finished(item):
    """Look for files that neither machine has, and write the output atomically."""
    target = Path(item.target("run"), "text.gz")
    if target.exists() or Path("settings.ini").exists():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    target.with_suffix(".part").write_bytes(gzip.compress(Path(item.source("txt")).read_bytes(), mtime=0))
    target.with_suffix(".part").replace(target)


def scratch_directory(item):
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copy(item.source("txt"), f"{scratch}/input")
        subprocess.run(["sort", "-r", "-o", "sorted", "input"], cwd=scratch, check=True)
        shutil.move(f"{scratch}/sorted", item.target("txt"))


def shell_pipeline(item):
    script = 'file=$(mktemp); grep line "$1" | sed s/line// > "$file"; cat <(sort -rn "$file") 2>/dev/null; rm "$file"'
    return subprocess.check_output(["bash", "-ec", script, "bash", item.source("txt")])


def python_subprocess(item):
    return subprocess.check_output(
        [sys.executable, "-c", f"import fractions; print(fractions.Fraction({item.number}, 6))"]
    )


def own_server(item):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        client.sendall(item.request)
        with server.accept()[0] as connection:
            return connection.recv(100)


def sqlite_query(item):
    with contextlib.closing(sqlite3.connect(item.source("sqlite"))) as database:
        return database.execute("SELECT size FROM items").fetchall()


def lxml_parse(item):
    from lxml import etree

    return etree.parse(item.source("xml")).getroot().text


def pillow_thumbnail(item):
    from PIL import Image

    with Image.open(item.source("png")) as image:
        image.resize((4, 4)).save(item.target("jpg"))


def numpy_memmap(item):
    import numpy as np

    pixels = np.load(item.source("npy"), mmap_mode="r").astype(float)
    np.save(item.target("npy"), pixels @ pixels)


def opencv_blur(item):
    import cv2

    return cv2.imwrite(item.target("png"), cv2.blur(cv2.imread(item.source("png")), (3, 3)))


def hdf5_copy(item):
    import h5py

    with h5py.File(item.source("h5")) as source, h5py.File(item.target("h5"), "w") as target:
        target.create_dataset("pixels", data=source["pixels"][:], compression="gzip")


def duckdb_query(item):
    import duckdb

    with duckdb.connect() as database:
        return database.execute(f"SELECT sum(size) FROM '{item.source('csv')}'").fetchall()


def scipy_minimize(item):
    from scipy import optimize

    return round(float(optimize.minimize_scalar(lambda x: (x - item.number - 1) ** 2).x), 4)


def pandas_groups(item):
    import pandas as pd

    pd.read_csv(item.source("csv")).groupby("kind").sum().to_parquet(item.target("parquet"))


def numba_jit(item):
    import numba

    return numba.njit(lambda number: number + 1)(item.number)


def measure_files(item):
    return sorted((path.name, os.path.getsize(path)) for path in Path(item.data).rglob(f"{item.number}.*"))


def spawned_executor(items):
    with concurrent.futures.ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn")) as executor:
        return list(executor.map(measure_files, items))


def numba_cache(items):
    import kernels

    return map_in_pool(kernels.compute, items)


def matplotlib_plot(items):
    import plots

    return map_in_pool(plots.draw, items)


def readme_search(_items):
    from sklearn.datasets import load_digits
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.model_selection import GridSearchCV

    grid = {"n_estimators": [5], "max_depth": [4, 8]}
    search = GridSearchCV(RandomForestClassifier(random_state=0), grid, cv=2, n_jobs=-1)
    search.fit(*load_digits(return_X_y=True))
    return search.cv_results_["mean_test_score"].tolist()


if __name__ == "__main__":
    run_checks(
        [
            system_tables,
            skip_finished,
            scratch_directory,
            shell_pipeline,
            python_subprocess,
            own_server,
            sqlite_query,
            lxml_parse,
            pillow_thumbnail,
            numpy_memmap,
            opencv_blur,
            hdf5_copy,
            duckdb_query,
            scipy_minimize,
            pandas_groups,
            numba_jit,
        ],
        [spawned_executor, numba_cache, matplotlib_plot, readme_search],
    )
