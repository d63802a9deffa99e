"""Fill a root's disk, and recover with the commands that are printed. Run it in a mount namespace of its own.

Usage: recover.py DIRECTORY MEGABYTES permanent|local arguments|results|program...
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import fillers
import swarm
from harness.preloaded import run
from harness.scene import Scene, until
from swarm.client import Client
from swarm.client.local import LocalSettings, open_local
from swarm.errors import SwarmError

BATCH_SIZE = 100

directory, megabytes, kind, *ways = sys.argv[1:]
size_bytes = int(megabytes) * 1024**2
disk = Path(directory, "root-data")
disk.mkdir()
subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size_bytes},mode=700", "disk", disk], check=True)
environment = {"SWARM_PROFILE": f"{directory}/profile.json", "XDG_DATA_HOME": str(disk)}
here = str(Path(__file__).parent)


def command(*arguments, program="swarm"):
    result = run(program, *arguments, env=environment)
    assert result.returncode == 0, f"{arguments}: {result.stderr}"
    return result.stdout


def connect():
    if kind == "permanent":
        return Client(root.url, root.operator_key)
    settings = LocalSettings(workers=1, tasks=("fillers",), python_path=(here,), crawl=False)
    client = open_local(settings, {**os.environ, **environment})
    client._reserve_for_pools()  # as a pool does with its own client
    return client


def find_pause(client, job):
    """Return the reason for a job's pause. A worker on the same disk may report a stall before that."""
    return next((stall.message for stall in client.job(job).stalls if "the job is paused" in stall.hint), None)


def fill_with_arguments(client, pool):
    """Return the error of a submission, or the reason for the job's pause if the root pauses it first."""

    def find_notice():
        errors = [future.exception() for future in futures[-BATCH_SIZE:] if future.done()]
        return next((str(error) for error in errors if error), None) or find_pause(client, pool.job)

    futures = []
    while not (futures and (notice := find_notice())):
        futures += [pool.submit(fillers.measure, os.urandom(5000).hex()) for _ in range(BATCH_SIZE)]
        until(lambda: find_notice() or client.job(pool.job).total >= len(futures), "the calls to be sent")
    return notice


def fill_with_results(client, pool):
    for _ in range(2 * size_bytes // 500_000):
        pool.submit(fillers.generate, 500_000)
    return until(lambda: find_pause(client, pool.job), "the pause")


def fill_from_outside():
    until(lambda: list(disk.rglob("*-reserve")), "the reserve")
    fill_disk()


def fill_disk():
    with contextlib.suppress(OSError), (disk / "other").open("ab", buffering=0) as file:
        while True:
            file.write(bytes(4096))


def run_job(way):
    """Run a job until the disk is full, and return its ID."""
    with connect() as client:
        pool = swarm.Pool(client=client)
        assert pool.submit(fillers.measure, "tea").result() == 3
        try:
            if way == "program":
                pool.submit(fillers.generate, 2_000_000).result()
            else:
                print(way, (fill_with_arguments if way == "arguments" else fill_with_results)(client, pool))
        except SwarmError as error:
            print(way, error)
        with contextlib.suppress(Exception):
            pool.detach()
        return pool.job


def check_stopped_root():
    """Run the operator's commands on a full disk, first with the reserve and then without it."""
    fill_from_outside()
    command("gc", "--data", str(disk), program="swarm-root")
    (disk / "ledger.sqlite-reserve").unlink()  # gc has put it back
    fill_disk()
    for arguments in (["gc"], ["run", "--bind", f"{root.host}:{root.port}", "--p2p", "off"]):
        result = run("swarm-root", *arguments, "--data", str(disk), env=environment)
        assert result.returncode == 3, result.stderr
        assert re.search(r"the disk is full\s+free \d+ MB on that disk", result.stderr), result.stderr
    output = command("backup", "--data", str(disk), f"{directory}/backup", program="swarm-root")
    assert re.search(r"new blocks: [1-9]", output), output


with Scene(Path(directory)) as scene:
    if kind == "permanent":
        root = scene.root("--p2p", "off")
        scene.worker(root, "--p2p", "off", "--tasks", "fillers", name="alice", env={"PYTHONPATH": here})
    with connect() as client, swarm.Pool(client=client) as pool:
        pool.submit(fillers.generate, 100_000).result()
        kept_job = pool.job
    kept = command("results", kept_job)
    for way in ways:
        job = run_job(way)
        started_at = time.monotonic()
        fill_from_outside()  # whatever room the root has left
        if kind == "permanent" and way != "results":
            root.kill()
            fill_from_outside()
            root.start()
        assert job[-8:] in command("ls", "--json")
        command("cancel", job)
        command("rm", job, "--yes")
        if kind == "permanent":
            command("gc", "--data", str(disk), program="swarm-root")
        if way != "program":
            until(lambda: shutil.disk_usage(disk).free > size_bytes / 5, "the job's space to be freed")
        print(way, "recovered in", round(time.monotonic() - started_at, 1), "s; free:", shutil.disk_usage(disk).free)
        assert command("results", kept_job) == kept
        (disk / "other").unlink()
    with connect() as client, swarm.Pool(client=client) as pool:
        assert pool.submit(fillers.measure, "coffee").result() == 6
    if kind == "permanent":
        root.process.stop()
        check_stopped_root()
