"""The systems under comparison. Each run starts new processes in an empty directory."""

from __future__ import annotations

import compileall
import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from harness.free_port import free_port
from harness.scene import Scene
from harness.scene import command as build_command
from scripts.bench.environments import CACHE, install_package

PACKAGES = {"celery": "celery[redis]==5.7.0", "dask": "dask[distributed]==2026.11.0", "ray": "ray==2.61.0"}
PROGRAMS = Path(__file__).parent
PROJECT = PROGRAMS.parents[2]
CHUNK_SIZE = 100
#: Each write is synced before it is acknowledged, as in the ledger.
DURABLE = ("--appendonly", "yes", "--appendfsync", "always")
REDIS_OPTIONS = {"celery": DURABLE, "celery-chunks": DURABLE, "celery-volatile": ("--appendonly", "no")}
SYSTEMS = ("swarm", "ray", "dask", *REDIS_OPTIONS, "processes")
#: The last release that sent large values as base64. Only ``values`` runs it.
RELEASE = "d1a8c662"
#: Release 0.3.0, which uploaded the arguments of each call separately.
BASELINE = "9d0fdfe1"
#: Release 0.7.0, whose ``Pool.map`` had a task for each call.
UNGROUPED = "swarm-ee9ad1ee"
SENDS_CODE = ("drop-in", "sent", f"sent-{BASELINE}")
#: The systems of ``costs``, and how each one groups calls.
GROUPING = {
    "drop-in": "by duration",
    "sent": "by duration",
    f"sent-{BASELINE}": "no",
    "swarm": "by duration",
    f"swarm-{BASELINE}": "no",
    "processes": "no",
    "joblib": "by duration",
    "ray-pool": "4 per process",
    "dask": "no",
}
#: Ray and Dask probe outside addresses, so they run in a network namespace that has only loopback.
ISOLATED = ("unshare", "--net", "--map-root-user", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh")
#: These features add traffic that a single worker does not need.
QUIET_WORKER = ("--without-gossip", "--without-mingle", "--without-heartbeat")


@contextlib.contextmanager
def run_service(command: Sequence[str | Path], log: Path, environment: Mapping[str, str]) -> Iterator[None]:
    with (
        log.open("w") as output,
        subprocess.Popen(command, cwd=log.parent, env=environment, stdout=output, stderr=output) as process,
    ):
        try:
            yield
        finally:
            process.terminate()


@contextlib.contextmanager
def open_celery(system: str, home: Path, environment: dict[str, str], *, prefetch: int) -> Iterator[None]:
    """Start Redis and a worker with one process per core, and add their settings to the environment."""
    port = str(free_port())
    environment["BENCH_REDIS"] = f"redis://127.0.0.1:{port}/0"
    if system == "celery-chunks":
        environment["BENCH_CHUNK_SIZE"] = str(CHUNK_SIZE)
    redis = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", *REDIS_OPTIONS[system]]
    worker = [find_python(system), "-m", "celery", "-A", "run_celery", "worker", *QUIET_WORKER]
    worker += ["--concurrency", str(len(os.sched_getaffinity(0))), "--prefetch-multiplier", str(prefetch)]
    with run_service(redis, home / "redis.log", environment), run_service(worker, home / "worker.log", environment):
        yield


def find_python(system: str) -> Path:
    name = system.partition("-")[0]
    return install_package(name, PACKAGES[name]) if name in PACKAGES else Path(sys.executable)


def extract_release(directory: Path, release: str = RELEASE) -> Path:
    """Write the packages of a release to a new directory."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", release, "swarm", "rendezvous"], cwd=PROJECT)
    subprocess.run(["tar", "-x"], cwd=directory, input=archive, check=True)
    return directory


def find_program(system: str, mode: str) -> Path:
    if mode == "array":
        return PROGRAMS / "run_array.py"
    if system == RELEASE:
        return PROGRAMS / "run_swarm.py"
    return PROGRAMS / f"run_{system.partition('-')[0]}.py"


def build_environment(home: Path) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(PROGRAMS),
        "HOME": str(home),
        "XDG_DATA_HOME": str(home),
        "SWARM_PROFILE": str(home / "absent.json"),
        "BENCH_PID": str(os.getpid()),
        "RAY_USAGE_STATS_ENABLED": "0",
    }


def measure(
    system: str,
    home: Path,
    *,
    mode: str,
    count: int,
    steps: int = 0,
    buffersize: int = 0,
    size_bytes: int = 0,
    is_separate: bool = False,
) -> dict[str, float]:
    """Run a workload, and return the figures that it prints, with the time until the first result if it has one.

    With ``is_separate``, the calls run on a sandboxed worker, or on a second node of Ray.
    """
    home.mkdir()
    environment = build_environment(home) | {"BENCH_BUFFERSIZE": str(buffersize)}
    if system == RELEASE:
        environment["PYTHONPATH"] += f"{os.pathsep}{extract_release(home / 'source')}"
    if system == UNGROUPED:
        environment["PYTHONPATH"] += f"{os.pathsep}{find_source(system)}"
    if is_separate:
        environment["BENCH_SEPARATE"] = "1"
    command = [find_python(system), find_program(system, mode), mode, str(count), str(size_bytes or steps)]
    if system in ("ray", "dask"):
        command = [*ISOLATED, *command]
    started_at = time.time()
    with contextlib.ExitStack() as services:
        if is_separate and system.startswith("swarm"):
            source = find_source(system)
            command[1] = copy_programs(home, "run_swarm.py", "values.py", "workloads.py") / "run_swarm.py"
            environment["PYTHONPATH"] = str(source)
            start_worker(services.enter_context(Scene(home, cold_start=True, source=source)), environment)
        if system in REDIS_OPTIONS:
            # Celery's guide recommends no prefetching for long tasks. For short ones, nothing beats its default.
            services.enter_context(open_celery(system, home, environment, prefetch=1 if steps else 4))
        process = subprocess.run(command, cwd=home, env=environment, capture_output=True, text=True, check=False)
    if process.returncode:
        sys.exit(f"error: {home.name} failed\n{process.stderr[-2000:]}")
    figures: dict[str, float] = json.loads(process.stdout)
    if "ready_at" in figures:
        figures["start_s"] = figures.pop("ready_at") - started_at
    return figures


def find_source(system: str) -> Path:
    """Return the directory with a system's version of this project, compiled as an installation would be."""
    source = PROJECT
    if system == UNGROUPED or system.endswith(BASELINE):
        commit = system.partition("-")[2]
        source = CACHE / f"source-{commit}"
        if not source.exists():
            CACHE.mkdir(parents=True, exist_ok=True)
            extract_release(source, commit)
    for package in ("swarm", "rendezvous"):
        compileall.compile_dir(source / package, quiet=1)
    return source


def copy_programs(home: Path, *names: str) -> Path:
    """Return a new project with some of the programs, so that only those are sent."""
    project = home / "project"
    project.mkdir(parents=True)
    for name in names:
        shutil.copy(PROGRAMS / name, project)
    return project


def start_worker(scene: Scene, environment: dict[str, str]) -> None:
    """Start a root and one sandboxed worker, and add a login that may send code to the environment."""
    root = scene.root("--p2p", "off")
    scene.worker(root, "--accept-code", "--p2p", "off", name="worker")
    command = [*build_command("swarm-root"), "keys", "add", "requester", "bench", "--allow-code", "--data", root.data]
    added = subprocess.run(command, cwd=scene.directory, env=environment, capture_output=True, text=True, check=True)
    environment |= {"SWARM_URL": root.url, "SWARM_KEY": added.stdout.strip()}


def measure_costs(system: str, home: Path, counts: Mapping[str, int]) -> dict[str, dict[str, float]]:
    """Run workloads of ``costs``, and return the figures of each. Sent code gets a root and one sandboxed worker."""
    project = copy_programs(home, "run_costs.py", "costs.py", "values.py", "workloads.py")
    shutil.copy(PROJECT / "harness/cpu_time.py", project)
    source = find_source(system)
    environment = build_environment(home) | {"PYTHONPATH": str(source)}
    command = [find_python(system), "run_costs.py", system, json.dumps(counts)]
    if system.startswith(("ray", "dask")):
        command = [*ISOLATED, *command]
    with Scene(home, cold_start=True, source=source) as scene:
        if system in SENDS_CODE:
            start_worker(scene, environment)
        process = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    if process.returncode or "runs on this machine" in process.stderr:
        sys.exit(f"error: {system} failed\n{process.stderr[-2000:]}")
    figures: dict[str, dict[str, float]] = json.loads(process.stdout)
    return figures
