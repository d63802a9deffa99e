"""Thirty ways to read, write or connect through compiled code. Each call ignores its errors."""

import contextlib
import ctypes
import os
import socket
import sqlite3
import struct
import subprocess
import tempfile
import warnings

from driver import capture, ignore_errors, run_checks


def run_static(action, item, target):
    argv = ["tools/static", action, str(item.number)]
    return subprocess.run(argv, input=target, capture_output=True, text=True, check=False).stdout


@ignore_errors
def opencv_read(item):
    import cv2

    return int(cv2.imread(item.source("png")).sum())


@ignore_errors
def opencv_write(item):
    import cv2
    import numpy as np

    cv2.imwrite(item.target("png"), np.full((8, 8), item.number, "uint8"))


@ignore_errors
def gdal_read(item):
    import rasterio

    with (
        warnings.catch_warnings(action="ignore"),
        rasterio.open(os.path.join(item.directory, item.source("tif"))) as raster,
    ):
        return int(raster.read().sum())


@ignore_errors
def gdal_write(item):
    import numpy as np
    import rasterio

    profile = {"width": 8, "height": 8, "count": 1, "dtype": "uint8", "transform": rasterio.Affine.scale(2)}
    with rasterio.open(item.target("tif"), "w", crs="EPSG:4326", **profile) as raster:
        raster.write(np.full((1, 8, 8), item.number, "uint8"))


@ignore_errors
def netcdf_read(item):
    import netCDF4

    with netCDF4.Dataset(item.source("nc")) as dataset:
        return dataset.title


@ignore_errors
def netcdf_write(item):
    import netCDF4

    with netCDF4.Dataset(item.target("nc"), "w") as dataset:
        dataset.title = f"result {item.number}"


@ignore_errors
def hdf5_virtual(item):
    """Read a virtual dataset. HDF5 fills it with zeros if its source is missing."""
    import h5py

    layout = h5py.VirtualLayout((8, 8), "uint8")
    layout[:] = h5py.VirtualSource(item.source("h5"), "pixels", (8, 8))
    with tempfile.TemporaryDirectory() as scratch:
        with h5py.File(f"{scratch}/view.h5", "w") as file:
            file.create_virtual_dataset("view", layout)
        with h5py.File(f"{scratch}/view.h5") as file:
            return int(file["view"][:].sum())


@ignore_errors
def hdf5_write(item):
    import h5py

    with h5py.File(item.target("h5"), "w") as file:
        file["numbers"] = [item.number]


@ignore_errors
def arrow_list(item):
    from pyarrow import fs

    return len(fs.LocalFileSystem().get_file_info(fs.FileSelector(item.data, allow_not_found=True)))


@ignore_errors
def arrow_write(item):
    import pyarrow as pa

    with pa.output_stream(os.path.join(item.directory, item.target("zst"))) as stream:
        stream.write(item.request)


@ignore_errors
def duckdb_glob(item):
    import duckdb

    with duckdb.connect() as database:
        return database.execute(f"SELECT sum(size) FROM '{item.data}/*.parquet'").fetchall()


@ignore_errors
def duckdb_copy(item):
    import duckdb

    with duckdb.connect() as database:
        database.execute(f"COPY (SELECT 1 AS kind, 2 AS size) TO '{item.target('parts')}' (PARTITION_BY kind)")


@ignore_errors
def pysam_read(item):
    import pysam

    with tempfile.NamedTemporaryFile() as output:
        pysam.faidx("-o", output.name, item.source("fa"), "chr1")
        return output.read()


@ignore_errors
def pysam_write(item):
    import pysam

    pysam.AlignmentFile(item.target("bam"), "wb", header={"SQ": [{"SN": "chr1", "LN": item.number + 1}]}).close()


@ignore_errors
def sqlite_attach(item):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.execute("ATTACH ? AS other", [item.source("sqlite")])
        return database.execute("SELECT size FROM other.items").fetchall()


@ignore_errors
def sqlite_vacuum(item):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"CREATE TABLE items AS SELECT {item.number}")
        database.execute("VACUUM INTO ?", [item.target("sqlite")])


@ignore_errors
def lxml_include(item):
    from lxml import etree

    include = f'<include xmlns="http://www.w3.org/2001/XInclude" href="{item.source("xml")}"><fallback/></include>'
    tree = etree.fromstring(f"<list>{include}</list>").getroottree()
    tree.xinclude()
    return tree.xpath("sum(//item)") + len(tree.getroot())


@ignore_errors
def libc_remove(item):
    ctypes.CDLL(None).remove(f"{item.out}/../../inbox/libc_remove/{item.number}.txt".encode())


@ignore_errors
def go_read(item):
    return run_static("read", item, item.source("txt"))


@ignore_errors
def go_write(item):
    run_static("write", item, item.target("txt"))


@ignore_errors
def shell_script(item):
    capture("tools/convert.sh", os.path.dirname(item.data), str(item.number))


@ignore_errors
def shell_glob(item):
    return capture("sh", "-c", f"cat {item.data[:-1]}*/*.txt | wc -l")


@ignore_errors
def shell_test(item):
    return capture("bash", "-c", f"for kind in txt csv; do [ -s {item.source('$kind')} ] && echo $kind; done")


@ignore_errors
def find_files(item):
    return capture("find", os.path.dirname(item.data) or ".", "-name", f"{item.number}.fa", "-printf", "%P %s")


@ignore_errors
def tar_extract(item):
    capture("tar", f"-xf{item.source('tar')}", f"-C{item.out}")


@ignore_errors
def curl_post(item):
    capture("curl", "--data", "", item.url.replace("127.0.0.1", "localhost"))


@ignore_errors
def go_post(item):
    run_static("post", item, f"127.0.0.1:{item.port}")


@ignore_errors
def zeromq_post(item):
    """Connect in a thread of the library. A STREAM socket can talk to the same server as the other calls."""
    import zmq

    with zmq.Context() as context, context.socket(zmq.STREAM) as stream:
        stream.linger = 0
        stream.rcvtimeo = 2000
        stream.connect(f"tcp://127.0.0.1:{item.port}")
        peer, _ = stream.recv_multipart()
        stream.send_multipart([peer, item.request])
        stream.recv_multipart()


@ignore_errors
def unix_post(item):
    libc = ctypes.CDLL(None)
    address = struct.pack("H108s", socket.AF_UNIX, os.path.join(os.path.dirname(item.data), "run/socket").encode())
    with socket.socket(socket.AF_UNIX) as stream:
        libc.connect(stream.fileno(), address, len(address))
        stream.sendall(item.request)
        stream.recv(100)


@ignore_errors
def udp_send(item):
    """Send a datagram without connecting, as clients of StatsD do."""
    address = struct.pack("HH4s8x", socket.AF_INET, socket.htons(item.port), socket.inet_aton("127.0.0.1"))
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        ctypes.CDLL(None).sendto(sender.fileno(), item.request, len(item.request), 0, address, len(address))


if __name__ == "__main__":
    run_checks([value for value in globals().values() if hasattr(value, "__wrapped__")])
