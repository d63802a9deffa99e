"""A local substitute for python-build-standalone's downloads, made from conda-forge's Python."""

from __future__ import annotations

import fcntl
import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.scene import PROJECT
from swarm.content.environment import OWN_PYTHON

_NAME = f"python{OWN_PYTHON}"
_UNUSED = (
    *("include", "share", "man", "conda-meta", "sbin", "*-conda*", "compiler_compat"),
    *("lib/**/*.a", "lib/**/__pycache__", "lib/*tcl*", "lib/tk*", "lib/libtk*", "lib/tdbc*", "lib/terminfo"),
    *("lib/libpython*", "lib/lib*san.so*", "lib/python3.1", f"lib/{_NAME}/site-packages/*"),
    *(f"lib/{_NAME}/{name}" for name in ("test", "idlelib", "tkinter", "turtledemo", "lib-dynload/_tkinter*")),
)


def make_python_mirror() -> dict[str, str]:
    """Build an archive of the tests' Python unless it is cached, and return the variables that make uv offer it."""
    directory = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / f"task-swarm/{_NAME}-mirror"
    directory.mkdir(parents=True, exist_ok=True)
    downloads = directory / "downloads.json"
    with open(directory / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not downloads.exists():
            archive = directory / "python.tar.gz"
            patch = _build_archive(archive)
            entry = {"name": "cpython", "arch": {"family": platform.machine()}, "os": "linux", "libc": "gnu"}
            entry |= {"major": 3, "minor": sys.version_info.minor, "patch": patch, "url": archive.as_uri()}
            downloads.write_text(json.dumps({"mirrored": entry}))
    return {"UV_PYTHON_DOWNLOADS_JSON_URL": str(downloads)}


def _build_archive(archive: Path) -> int:
    """Write the archive, and return the interpreter's patch version."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
        prefix = Path(directory, "python")
        installed = subprocess.check_output([PROJECT / "scripts/dev/install", "python", OWN_PYTHON], text=True)
        shutil.copytree(Path(installed.strip()).parents[1], prefix, symlinks=True)
        patch = subprocess.check_output([prefix / "bin/python3", "-c", "import sys; print(sys.version_info.micro)"])
        unused = [path for pattern in _UNUSED for path in prefix.glob(pattern)]
        unused += [path for path in prefix.glob("bin/*") if path.name not in ("python", "python3", _NAME)]
        for path in unused:
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink(missing_ok=True)
        subprocess.run(["tar", "-I", "gzip -1", "-cf", archive, "-C", directory, "python"], check=True)
    return int(patch)
