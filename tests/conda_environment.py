"""A small imitation of a conda environment, with conda's records and a working interpreter."""

import json
import os
import shutil
import sys
import sysconfig
from pathlib import Path

import markupsafe._speedups

from harness.package_index import list_files, write_files
from swarm.content.environment import OWN_PYTHON

SITE = f"lib/python{OWN_PYTHON}/site-packages"
#: A compiled module that works in any package, under this name.
COMPILED = Path(markupsafe._speedups.__file__)


def add_package(prefix, name, files=None, links=None, *, others=(), channel="conda-forge"):
    """Install a package. ``others`` are further paths of its record."""
    write_files(prefix, files or {})
    for path in files or {}:
        if path.startswith("bin/"):
            (prefix / path).chmod(0o755)
    for path, target in (links or {}).items():
        (prefix / path).parent.mkdir(parents=True, exist_ok=True)
        (prefix / path).symlink_to(target)
    record = {"name": name, "version": "1.0", "files": [*(files or {}), *(links or {}), *others]}
    record["url"] = f"https://conda.anaconda.org/{channel}/linux-64/{name}-1.0-0.conda"
    write_files(prefix, {f"conda-meta/{name}-1.0-0.json": json.dumps(record)})


def add_python(prefix):
    """Install a copy of this interpreter. Its library has links to the original, which a local worker has too."""
    (prefix / "bin").mkdir(parents=True, exist_ok=True)
    shutil.copy(sys._base_executable, prefix / "bin/python3")
    library = Path(sysconfig.get_path("stdlib")).resolve()
    names = set(os.listdir(library)) - {"site-packages", "__pycache__"}
    links = {f"lib/python{OWN_PYTHON}/{name}": library / name for name in names}
    links |= {f"lib/{file.name}": file for file in library.parent.glob("libpython*")}
    add_package(prefix, "python", links={"bin/python": "python3", **links}, others=["bin/python3"])


def install_compiled(site, name, *, extra_files=None):
    """Install a compiled package that no index has, as pip would."""
    compiled = f"{name}/{COMPILED.name}"
    source = "from . import _speedups"
    write_files(site, list_files(name, "1.0", source, extra_files={compiled: "", **(extra_files or {})}))
    shutil.copy(COMPILED, site / compiled)
