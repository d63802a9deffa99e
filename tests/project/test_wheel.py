"""The wheel is complete, and bundles libp2p."""

from __future__ import annotations

import hashlib
import io
import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from importlib.metadata import EntryPoint, version
from pathlib import Path

import pytest

from rendezvous.api.wheel import load_wheel

ROOT = Path(__file__).parents[2]
NO_INDEX = {"UV": "", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}


def list_files(wheel: zipfile.ZipFile) -> list[str]:
    """List a wheel's files, without the version in the name of its metadata directory."""
    return sorted(name.rpartition(".dist-info/")[2] for name in wheel.namelist())


def build(project: Path, target: str, directory: Path, **variables: str) -> Path:
    command = [sys.executable, "-m", "hatchling", "build", "--target", target, "--directory", str(directory)]
    subprocess.run(command, cwd=project, env=os.environ | variables, check=True, capture_output=True, text=True)
    (path,) = directory.iterdir()
    return path


@pytest.mark.slow
def test_wheel_from_an_sdist_needs_no_index_and_contains_all_commands_and_files(tmp_path: Path) -> None:
    with tarfile.open(build(ROOT, "sdist", tmp_path / "sdist")) as sdist:
        sdist.extractall(tmp_path, [item for item in sdist if "/tests/" not in item.name], filter="data")
    path = build(next(tmp_path.glob("task_swarm-*")), "wheel", tmp_path / "wheel", **NO_INDEX)
    with zipfile.ZipFile(path) as wheel:
        inside = {name for name in wheel.namelist() if ".dist-info/" not in name}
        (entry_points,) = (name for name in wheel.namelist() if name.endswith("entry_points.txt"))
        scripts = wheel.read(entry_points).decode().partition("[console_scripts]\n")[2].partition("\n\n")[0]

    commands = [line.partition(" = ") for line in scripts.splitlines()]
    assert {name for name, _, _ in commands} == {"swarm", "swarm-root", "swarm-worker"}
    assert all(callable(EntryPoint(name, value, "console_scripts").load()) for name, _, value in commands)
    files = {file for package in ("swarm", "rendezvous") for file in (ROOT / package).rglob("*") if file.is_file()}
    bundled = {name for name in inside if name.startswith("swarm_bundled/")}
    assert inside - bundled == {str(file.relative_to(ROOT)) for file in files if file.suffix != ".pyc"}
    assert {f"swarm_bundled/metadata/licenses/LICENSE-{name}" for name in ("APACHE", "MIT")} < bundled

    with zipfile.ZipFile(path) as built, zipfile.ZipFile(io.BytesIO(load_wheel().content)) as served:
        assert list_files(served) == list_files(built), "update _PATTERNS in rendezvous/api/wheel.py"
        assert [name for name in inside if served.read(name) != built.read(name)] == []


@pytest.mark.slow
def test_build_asks_the_users_mirror_and_refuses_another_libp2p(tmp_path: Path) -> None:
    for name in ("pyproject.toml", "README.md", "LICENSE", "scripts/dev/bundle_libp2p.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    wheel = tmp_path / f"mirror/libp2p/libp2p-{version('libp2p')}-py3-none-any.whl"
    wheel.parent.mkdir(parents=True)
    wheel.write_text("altered")
    wheel.with_name("index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    mirror = {"UV": "", "PIP_INDEX_URL": (tmp_path / "mirror").as_uri(), "PIP_CONFIG_FILE": os.devnull}

    with pytest.raises(subprocess.CalledProcessError) as excinfo:
        build(tmp_path, "wheel", tmp_path / "wheel", **mirror)

    assert hashlib.sha256(b"altered").hexdigest() in excinfo.value.stderr
    assert "to use a mirror, set PIP_INDEX_URL" in excinfo.value.stderr
