"""The directory with the drop-ins and their packages, for the program's version of Python."""

from __future__ import annotations

import compileall
import contextlib
import re
import subprocess
import sysconfig
import tempfile
from pathlib import Path
from typing import Final

import uv

from swarm.apps.functions.runtime import COMPILED_MODULES, PURE_MODULES, list_compiled_requirements, locate_module
from swarm.apps.programs import private_interfaces
from swarm.content.environment import PYTHONS
from swarm.errors import ConfigurationError
from swarm.system.downloads.indexes import Indexes, get_cache_file

#: What a pool needs beside the modules of a child process.
_POOL_MODULES: Final = ("cachetools", "packaging", "pathspec")
_COMPILED_MODULES: Final = (*COMPILED_MODULES, "blake3")
_DESCRIBE: Final = (
    "import sys, sysconfig; print('%d.%d %s' % (sys.version_info[:2] + (sysconfig.get_config_var('SOABI'),)))"
)


def prepare_runtime(python: str) -> Path:
    """Return the directory for an interpreter. It is made once, outside of the interpreter's environment."""
    done = subprocess.run(
        [python, "-E", "-S", "-c", _DESCRIBE], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    version, _, abi = done.stdout.strip().partition(" ")
    if version not in PYTHONS:
        supported = f"{PYTHONS[0]} to {PYTHONS[-1]}"
        raise ConfigurationError(
            f"{python} is Python {version}, and workers need {supported}"
            if version
            else f"{python} does not start: {done.stderr.strip()}",
            hint=f"activate an environment with Python {supported}",
        )
    _check_build(python, abi)
    is_own_version = abi == sysconfig.get_config_var("SOABI")
    sources = [
        locate_module(name) for name in (*PURE_MODULES, *_POOL_MODULES, *(_COMPILED_MODULES if is_own_version else ()))
    ]
    requirements = [] if is_own_version else list_compiled_requirements(_COMPILED_MODULES)
    directory = get_cache_file("runtimes", [abi, *map(str, sources), *requirements]).with_suffix("")
    if directory.exists():
        return directory
    directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent) as temporary:
        new = Path(temporary, "runtime")
        new.mkdir()
        if requirements:
            options = ["--no-deps", "--no-build", f"--python={python}", f"--target={new}"]
            purpose = f"install the packages that swarm python needs for {python}"
            Indexes(Path.cwd()).run(["pip", "install", *requirements, *options], purpose=purpose)
        for source in sources:
            (new / source.name).symlink_to(source)
        # The real module would look for the program in the other environment.
        (new / "uv.py").write_text(f"def find_uv_bin():\n    return {uv.find_uv_bin()!a}\n")
        compileall.compile_dir(new, maxlevels=0, quiet=2)  # the program may run with PYTHONDONTWRITEBYTECODE
        with contextlib.suppress(OSError):  # another command has been faster
            new.rename(directory)
    return directory


def _check_build(python: str, abi: str) -> None:
    hint = "activate an environment with the default build of CPython"
    if not re.match(r"cpython-\d+\b", abi):  # a letter marks a free-threaded or a debug build
        raise ConfigurationError(f"{python} is an untested build of Python ({abi})", hint=hint)
    command = [python, "-I", "-S", private_interfaces.__file__]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ConfigurationError(f"{python} cannot be checked:\n{done.stderr.strip()}")
    if done.stdout:
        raise ConfigurationError(f"{python} lacks {done.stdout}", hint=hint)
    if missing := private_interfaces.find_missing(private_interfaces.DEPENDENCIES):
        raise ConfigurationError(f"a package of task-swarm lacks {missing}", hint="upgrade task-swarm")
