"""The installation of a worker's packages. It runs from the root's wheel, and needs only the standard library.

The installation is a virtual environment whose path never changes, so a service can refer to it. It also holds:

- ``python-DIGEST``: the interpreter, which the root's script has unpacked.
- ``packages-DIGEST``: one version of this project, with its locked dependencies.
- ``swarm-worker``: the launcher. It is written last, so an installation without it is incomplete.

A ``.pth`` file selects the version. It is replaced only when a new version is complete, and a worker that is already
running keeps the files of its own. The environment's ``site-packages`` has that file, and the packages that the owner
has added.
"""

from __future__ import annotations

import errno
import hashlib
import importlib.metadata
import json
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import time
import venv
import zipfile
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarm.installer.selection import PREVIOUS_SELECTION, SELECTION_FILE, read_selection, remove_selection_files

#: These have no wheels, but need no compiler.
SOURCE_PACKAGES: Final = ("python-baseconv", "varint")
_IS_WINDOWS: Final = os.name == "nt"
LAUNCHER: Final = "swarm-worker.cmd" if _IS_WINDOWS else "swarm-worker"
_INTERPRETER: Final = "Scripts/python.exe" if _IS_WINDOWS else "bin/python"
_PYTHON_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
_LAUNCH: Final = "-P -m swarm.cli.worker.installed"
#: A version must import these before it replaces the last one.
_CHECKED_MODULES: Final = (
    "swarm.cli.worker.installed",
    "swarm.worker.start",
    "swarm.apps.crawler.worker.application",
    "swarm.apps.functions.worker.application",
    "swarm.apps.crawler.parsing.parser_process",
    "swarm.peer.node",
)
#: The CAs of Debian, Fedora and macOS. This Python's OpenSSL would look only in the directory where it was built.
_CA_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
)
#: The root's code, and the tests, sources and lists of hardware vendors that wheels include. They take 30 MB.
_UNUSED_DIRECTORIES: Final = ("bin", "rendezvous", "*/tests", "Crypto/SelfTest")
_UNUSED_FILES: Final = ("*.c", "*.cpp", "*.h", "*.pyx", "netaddr/eui/*.txt")
#: A file in each version, with a digest of everything that determines its dependencies.
_DEPENDENCIES: Final = "dependencies.sha256"
#: The owner's settings for pip that say how to reach an index. Others could change what is installed, or where.
_PIP_SETTINGS: Final = (
    *("index-url", "extra-index-url", "no-index", "find-links", "keyring-provider"),
    *("proxy", "cert", "client-cert", "trusted-host", "timeout", "default-timeout", "retries", "resume-retries"),
)
#: ``pip config`` itself obeys settings such as ``quiet``. These internals are stable, because this pip is pinned.
_PRINT_PIP_SETTINGS: Final = """
import contextlib, json, sys
sys.path.insert(0, sys.argv[1])
from pip._internal.configuration import Configuration, ConfigurationError
configuration = Configuration(isolated=False)
configuration.load()
settings = {}
for section in ("global", "install", ":env:"):
    for name in sys.argv[2:]:
        with contextlib.suppress(ConfigurationError):
            settings[name] = configuration.get_value(f"{section}.{name}") or settings.get(name, "")
print(json.dumps(settings))
"""
#: Windows's own words when it refuses to load a library.
_APP_CONTROL_ERROR: Final = "An Application Control policy has blocked this file"
APP_CONTROL_ADVICE: Final = (
    "Smart App Control or a similar policy blocks the worker's unsigned files.",
    "Run the line for Linux in WSL instead.",
)
_TAIL_LINES: Final = 6
_RENAME_ATTEMPTS: Final = 10


class InstallError(Exception):
    """A failed installation. The arguments are the lines of its message."""


def install(home: Path, wheel: Path) -> None:
    """Install a wheel and its dependencies. The wheel's directory is temporary, and on the same disk as ``home``."""
    python = Path(sys.base_prefix)
    digest = hashlib.sha256(python.name.encode() + wheel.read_bytes()).hexdigest()
    packages = home / f"packages-{digest[:12]}"
    try:
        _check_version(packages)
    except InstallError:  # it is new, or damaged
        staged = wheel.with_name("packages")
        _stage_version(home, wheel, staged)
        if packages.exists():
            _rename(packages, wheel.with_name("damaged"))
        _rename(staged, packages)
    _migrate_added_packages(home, wheel.with_name("added"))
    _select(home, packages, wheel.parent)


def install_lock(lock: Path, *options: str | Path, environment: dict[str, str] | None = None) -> None:
    """Install the packages of a lock file. pip checks their digests, and uses the user's index and proxy."""
    checks = ("--require-hashes", f"--no-binary={','.join(SOURCE_PACKAGES)}")
    _run_pip(*checks, *options, "-r", lock, environment=environment)


def _run_pip(*options: str | Path, environment: dict[str, str] | None = None) -> None:
    quiet = ("--quiet", "--no-input", "--disable-pip-version-check", "--root-user-action=ignore")
    wheels = ("--no-deps", "--only-binary=:all:")
    arguments = ("install", "--no-user", "--no-cache-dir", "--no-compile", *wheels, *quiet, *options)
    variables = _read_pip_settings() | {"PIP_CONFIG_FILE": os.devnull} | (environment or {})
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PIP_")}
    _run("cannot install the packages", "-s", _find_pip() / "pip", *arguments, environment=inherited | variables)


def _read_pip_settings() -> dict[str, str]:
    """Return the owner's settings for reaching an index, as environment variables."""
    output = _run("cannot read pip's settings", "-I", "-c", _PRINT_PIP_SETTINGS, _find_pip(), *_PIP_SETTINGS)
    settings = json.loads(output.splitlines()[-1])
    return {f"PIP_{name.upper().replace('-', '_')}": value for name, value in settings.items()}


def _stage_version(home: Path, wheel: Path, target: Path) -> None:
    """Create a version that starts. Its dependencies are copied from an installed version, if one has the same."""
    digest = _hash_dependencies(wheel)
    for path in home.glob(f"packages-*/{_DEPENDENCIES}"):
        if path.read_bytes() == digest:
            print("Copying the worker's packages from the installed version...", flush=True)
            try:
                _copy_packages(wheel, path.parent, target)
                _check_version(target)
            except (InstallError, OSError):  # that version may be damaged
                shutil.rmtree(target, ignore_errors=True)
                break
            return
    print("Installing the worker's packages...", flush=True)
    _install_packages(wheel, target)
    _check_version(target)
    (target / _DEPENDENCIES).write_bytes(digest)


def _hash_dependencies(wheel: Path) -> bytes:
    with zipfile.ZipFile(wheel) as archive:
        lock = archive.read("swarm/installer/worker.txt")
    inputs = (Path(sys.base_prefix).name, lock, _UNUSED_DIRECTORIES, _UNUSED_FILES)
    return hashlib.sha256(repr(inputs).encode()).hexdigest().encode()


def _copy_packages(wheel: Path, source: Path, target: Path) -> None:
    """Combine a wheel with another version's dependencies. With links, damage to one version would reach both.

    Unchanged modules keep their times, so that their bytecode stays valid.
    """
    shutil.copytree(source, target)
    for directory in list(target.glob("task_swarm-*.dist-info")):
        shutil.rmtree(directory)
    with zipfile.ZipFile(wheel) as archive:
        missing = set(archive.namelist())
        for path in [*target.glob("swarm/**/*"), *target.glob("swarm_bundled/**/*")]:
            name = path.relative_to(target).as_posix()
            if name in missing and path.is_file() and path.read_bytes() == archive.read(name):
                missing.remove(name)
            elif path.is_file() and path.suffix != ".pyc":
                path.unlink()
                for bytecode in path.parent.glob(f"__pycache__/{path.stem}.*"):
                    bytecode.unlink()
        archive.extractall(target, missing)
    _remove_unused(target)


def _install_packages(wheel: Path, target: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(target)
    locks = target / "swarm/installer"
    tools = wheel.with_name("tools")
    # pip would otherwise download a build tool without checking it.
    environment = dict.fromkeys(("TMPDIR", "TEMP", "TMP"), str(wheel.parent))
    environment |= {"PYTHONPATH": str(tools)}
    install_lock(locks / "build.txt", "--target", tools, environment=environment)
    install_lock(locks / "worker.txt", "--target", target, "--no-build-isolation", environment=environment)
    _remove_unused(target)


def _remove_unused(target: Path) -> None:
    for pattern in _UNUSED_DIRECTORIES:
        for directory in list(target.glob(pattern)):
            shutil.rmtree(directory)
    for pattern in _UNUSED_FILES:
        for file in list(target.rglob(pattern)):
            file.unlink()


def _migrate_added_packages(home: Path, staged: Path) -> None:
    """Keep the packages that the owner has added, if the installed worker has another minor version of Python.

    They are copied, because some may be editable or private. Those with compiled modules also get the wheels of the
    same releases for this Python. The names of such modules include the version, so the old Python keeps its own.
    """
    if not (home / LAUNCHER).exists():
        return
    (old,) = re.findall(r"(?m)^version = (\d+\.\d+)", (home / "pyvenv.cfg").read_text(encoding="utf-8"))
    source = _locate_site_packages(home, old)
    if old == _PYTHON_VERSION or not source.exists():
        return
    digits = old.replace(".", "")
    added = importlib.metadata.distributions(path=[str(source)])
    compiled = [one for one in added if f"-cp{digits}-" in (one.read_text("WHEEL") or "")]
    staged.mkdir()
    if compiled:
        print(f"Installing the packages that you have added for Python {_PYTHON_VERSION}...", flush=True)
        try:
            _install_same_releases(compiled, staged)
        except InstallError as exc:
            failure = f"a package that you have added cannot be installed for Python {_PYTHON_VERSION}"
            remedy = f"upgrade or uninstall it with {home / _INTERPRETER} -m pip, and run the line again"
            raise InstallError(failure, *exc.args[1:], remedy) from None
    target = _locate_site_packages(home, _PYTHON_VERSION)
    if source != target:
        ignore = shutil.ignore_patterns(SELECTION_FILE, f"*.cpython-{digits}[.-]*")
        shutil.rmtree(target, ignore_errors=True)  # a failed update may have left it
        shutil.copytree(source, target, symlinks=True, ignore=ignore)
    shutil.copytree(staged, target, dirs_exist_ok=True)


def _install_same_releases(installed: list[importlib.metadata.Distribution], target: Path) -> None:
    """Install other wheels of some packages. A stranger may have taken the name of a private one on the index."""
    failure = "cannot install the packages"
    for one in installed:
        if one.read_text("direct_url.json"):
            raise InstallError(failure, f"{one.name} did not come from an index")
    _run_pip("--target", target, *(f"{one.name}=={one.version}" for one in installed))
    found = {one.read_text("METADATA") for one in importlib.metadata.distributions(path=[str(target)])}
    for one in installed:
        if one.read_text("METADATA") not in found:
            raise InstallError(failure, f"the index has a different package named {one.name}")


def _locate_site_packages(home: Path, python_version: str) -> Path:
    return home / ("Lib/site-packages" if _IS_WINDOWS else f"lib/python{python_version}/site-packages")


def _check_version(packages: Path) -> None:
    _run("the new version does not start", "-I", "-c", f"{_activate(packages)}; import {', '.join(_CHECKED_MODULES)}")


def _find_pip() -> Path:
    import ensurepip  # the root imports this module too, and Debian's Python lacks that one

    return next(Path(ensurepip.__file__).parent.glob("_bundled/pip-*.whl"))


def _run(failure: str, *arguments: str | Path, environment: Mapping[str, str] = os.environ) -> str:
    """Run Python, and return its output."""
    result = subprocess.run(
        [sys.executable, "-X", "utf8", *arguments],
        env={name: value for name, value in environment.items() if name != "PYTHONHOME"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = result.stdout.decode(errors="replace")
    if result.returncode:
        if _APP_CONTROL_ERROR in output:
            raise InstallError(failure, *APP_CONTROL_ADVICE)
        lines = [line.strip() for line in output.splitlines() if line.strip()]
        errors = [line for line in lines if line.startswith("ERROR")]  # pip's, without its lists of digests
        raise InstallError(failure, *(errors or lines)[-_TAIL_LINES:])
    return output


def _activate(packages: Path) -> str:
    """Return one line of Python that makes a version importable. pip is there for the dependencies of --tasks."""
    line = f"import os, site, sys; site.addsitedir({str(packages)!a}); sys.path.append({str(_find_pip())!a})"
    if bundle := next(filter(os.path.exists, _CA_BUNDLES), None):
        return f"{line}; os.environ.setdefault('SSL_CERT_FILE', {bundle!a})"
    return line


def _select(home: Path, packages: Path, temporary: Path) -> None:
    """Switch to a version. Everything is written before the first rename, so a full disk changes nothing."""
    interpreter = home / _INTERPRETER
    if not (home / LAUNCHER).exists():
        venv.create(home, symlinks=not _IS_WINDOWS)
    site_packages = _locate_site_packages(home, _PYTHON_VERSION)
    site_packages.mkdir(parents=True, exist_ok=True)
    launcher = f'#!/bin/sh\nunset PYTHONHOME\nexec {shlex.quote(str(interpreter))} {_LAUNCH} "$@"\n'
    if _IS_WINDOWS:
        launcher = f'@"%~dp0Scripts\\python.exe" {_LAUNCH} %*\n'
    settings = {"home": Path(sys.executable).parent, "include-system-site-packages": "false"}
    settings["version"] = platform.python_version()
    texts = {
        site_packages / SELECTION_FILE: f"{_activate(packages)}\n",
        home / "pyvenv.cfg": "".join(f"{name} = {value}\n" for name, value in settings.items()),
        home / LAUNCHER: launcher,
    }
    if (home / LAUNCHER).exists():
        texts[home / PREVIOUS_SELECTION] = read_selection(home)
    paths = list(texts)
    for path, text in texts.items():
        (temporary / path.name).write_text(text, encoding="utf-8")
    (temporary / LAUNCHER).chmod(0o755)
    if not _IS_WINDOWS:  # there, the environment's python.exe reads pyvenv.cfg
        (temporary / interpreter.name).symlink_to(sys.executable)
        paths.insert(-1, interpreter)
    for path in paths:
        _rename(temporary / path.name, path)
    remove_selection_files(home, keep=paths)


def _rename(source: Path, target: Path) -> None:
    """Windows refuses while a virus scanner has a file open."""
    for _ in range(_RENAME_ATTEMPTS if _IS_WINDOWS else 0):
        try:
            source.replace(target)
        except PermissionError:
            time.sleep(1)
        else:
            return
    source.replace(target)


def main() -> None:
    """Install the wheel that is the second argument in the directory that is the first."""
    home, wheel = map(Path, sys.argv[1:])
    try:
        install(home, wheel)
    except InstallError as exc:
        sys.exit("error: " + "\n       ".join(exc.args))
    except OSError as exc:
        sys.exit(f"error: {exc.strerror if exc.errno == errno.ENOSPC else exc}")
    except KeyboardInterrupt:
        sys.exit(130)
