"""The wheel is complete."""

from __future__ import annotations

import io
import subprocess
import sys
import zipfile
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from rendezvous.api.wheel import load_wheel

ROOT = Path(__file__).parents[2]


def list_files(wheel: zipfile.ZipFile) -> list[str]:
    """List a wheel's files, without the version in the name of its metadata directory."""
    return sorted(name.rpartition(".dist-info/")[2] for name in wheel.namelist())


@pytest.mark.slow
def test_wheel_contains_all_commands_and_package_files(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(tmp_path)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    (path,) = tmp_path.iterdir()
    with zipfile.ZipFile(path) as wheel:
        inside = {name for name in wheel.namelist() if ".dist-info/" not in name}
        (entry_points,) = (name for name in wheel.namelist() if name.endswith("entry_points.txt"))
        scripts = wheel.read(entry_points).decode().partition("[console_scripts]\n")[2].partition("\n\n")[0]

    commands = [line.partition(" = ") for line in scripts.splitlines()]
    assert {name for name, _, _ in commands} == {"swarm", "swarm-root", "swarm-worker"}
    assert all(callable(EntryPoint(name, value, "console_scripts").load()) for name, _, value in commands)
    files = {file for package in ("swarm", "rendezvous") for file in (ROOT / package).rglob("*") if file.is_file()}
    assert inside == {str(file.relative_to(ROOT)) for file in files if file.suffix != ".pyc"}

    with zipfile.ZipFile(path) as built, zipfile.ZipFile(io.BytesIO(load_wheel().content)) as served:
        assert list_files(served) == list_files(built), "update _PATTERNS in rendezvous/api/wheel.py"
        assert [name for name in inside if served.read(name) != built.read(name)] == []
