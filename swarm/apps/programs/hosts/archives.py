"""The archives with what a host lacks. Each has one top directory, and a name that changes with its content."""

from __future__ import annotations

import functools
import hashlib
import importlib.metadata
import io
import json
import os
import re
import sys
import tarfile
import zipfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from packaging import tags
from packaging.markers import Marker

from swarm.apps.functions.distributions import list_installed, normalize_name
from swarm.apps.functions.runtime import list_project_files, locate_module
from swarm.apps.programs.hosts.shell import HostError
from swarm.errors import ConfigurationError
from swarm.system.downloads.files import download, ensure_cached
from swarm.system.downloads.indexes import Indexes

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: What a worker for functions imports directly. Their own requirements are read from their metadata.
_WORKER_REQUIREMENTS: Final = (
    *("ada-url", "attrs", "backports-zstd; python_version < '3.14'", "base58", "btclib-secp256k1", "cachetools"),
    *("click", "cloudpickle", "cryptography", "eth-hash", "httpx", "ifaddr", "ipfshttpclient", "msgspec", "packaging"),
    *("pathspec", "psutil", "pycryptodome", "structlog", "trio", "trio-websocket", "typing-extensions", "uv"),
)
#: What only its peer imports. multiaddr requires some of these, but a worker without a peer does not import them.
_PEER_REQUIREMENTS: Final = (
    *("aioquic", "cbor2", "dnspython", "noiseprotocol", "prometheus-client", "protobuf", "py-cid", "py-multibase"),
    *("py-multicodec", "py-multihash", "pynacl", "trio-typing", "zeroconf"),
)
#: trio-typing requires these, but does not import them.
_UNUSED_PACKAGES: Final = ("importlib-metadata", "mypy-extensions")
#: conda-forge builds bubblewrap for glibc 2.17 and later, and it finds its library in any directory.
_SANDBOX_CHANNEL: Final = "https://conda.anaconda.org/conda-forge/linux-64"
_SANDBOX_PACKAGES: Final = {
    "bubblewrap-0.11.1-h008f793_0.conda": "63cba44b69dc6c5685d393b9a9354c775519f9dc5cbf3429e1c5a31350479133",
    "libcap-2.77-hd0affe5_1.conda": "37c41b1024d0c75da76822e3c079aabaf121618a32fe05e53a897b35a88008fc",
}
_SANDBOX_FILES: Final = re.compile(r"bin/bwrap|lib/libcap\.so.*")
#: The minor versions of glibc for which uv knows a platform, and the older names of some.
_UV_GLIBCS: Final = (17, 28, *range(31, 41))
_LEGACY_PLATFORMS: Final = {5: "manylinux1", 12: "manylinux2010", 17: "manylinux2014"}
#: uv's names for the builds of Python, where they differ from those of ``uname``.
_UV_BUILDS: Final = {"armv7l-gnu": "armv7-gnueabihf", "ppc64le-gnu": "powerpc64le-gnu", "riscv64-gnu": "riscv64gc-gnu"}
#: The processors for which uv can install packages from another machine.
_UV_MACHINES: Final = ("aarch64", "riscv64", "x86_64")
_HOST_MARKERS: Final = {"extra": "", "os_name": "posix", "platform_system": "Linux", "sys_platform": "linux"}
_TOP: Final = "files"


class Platform(NamedTuple):
    """A host's processor, as ``uname -m`` names it, and the minor version of its glibc, or None if it has musl."""

    machine: str
    glibc: int | None

    @property
    def libc(self) -> str:
        return "musl" if self.glibc is None else "gnu"

    @property
    def uv_name(self) -> str:
        if self.machine == "riscv64":
            return "riscv64-unknown-linux"
        if self.glibc is None:
            return f"{self.machine}-unknown-linux-musl"
        return f"{self.machine}-manylinux_2_{max(minor for minor in _UV_GLIBCS if minor <= max(17, self.glibc))}"

    def describe(self) -> str:
        library = "musl" if self.glibc is None else f"glibc 2.{self.glibc}"
        return f"{self.machine} with {library}"

    def list_markers(self, python: str) -> dict[str, str]:
        """Return the values with which requirements are evaluated there."""
        versions = dict.fromkeys(("python_version", "python_full_version", "implementation_version"), python)
        return {**_HOST_MARKERS, **versions, "platform_machine": self.machine}

    def list_tags(self, python: str) -> set[tags.Tag]:
        """Return the tags of the wheels that work there with a version of Python."""
        names = ["musllinux_1_1", "musllinux_1_2"]
        if self.glibc is not None:
            names = [f"manylinux_2_{minor}" for minor in range(5, self.glibc + 1)]
            names += [name for minor, name in _LEGACY_PLATFORMS.items() if minor <= self.glibc]
        platforms = [f"{name}_{self.machine}" for name in names]
        version = tuple(map(int, python.split(".")))
        interpreter = f"cp{python.replace('.', '')}"
        return {
            *tags.cpython_tags(version, [interpreter], platforms),
            *tags.compatible_tags(version, interpreter, platforms),
        }


class Archive(NamedTuple):
    """An archive that need not have been written yet, because the host may already have it.

    Attributes:
        name: The name of its directory in the host's cache.
        title: What it is, for messages.
        suffix: The end of its file's name in this machine's cache.
    """

    name: str
    title: str
    write: Callable[[Path], None]
    suffix: str = ".tar.gz"

    def build(self) -> Path:
        return ensure_cached(self.name + self.suffix, self.write)


def describe_python(version: str, platform: Platform) -> Archive:
    """Return the build of Python that uv would install on the host."""
    name = f"python-{version}-{platform.machine}-{platform.libc}"
    write = functools.partial(_download_python, version, platform)
    # Under the default suffix, the cache may have a download that nothing has verified.
    return Archive(name, f"Python {version}", write, suffix=".verified.tar.gz")


def describe_worker(python: str, platform: Platform) -> list[Archive]:
    """Return a worker for functions: this project's modules, and the packages that those need."""
    names = list_worker_packages(python, platform)
    return [_describe_project(), _describe_packages(names, "the worker", python, platform)]


def describe_peer(python: str, platform: Platform) -> Archive:
    """Return the bundled libp2p, and the packages that it needs beside those of the worker."""
    bundle = locate_module("swarm_bundled")
    return _describe_packages(list_peer_packages(python, platform), "libp2p", python, platform, bundles=[bundle])


def list_worker_packages(python: str, platform: Platform) -> list[str]:
    return _list_required(_WORKER_REQUIREMENTS, platform.list_markers(python), without=_PEER_REQUIREMENTS)


def list_peer_packages(python: str, platform: Platform) -> list[str]:
    without = (*list_worker_packages(python, platform), *_UNUSED_PACKAGES)
    return _list_required(_PEER_REQUIREMENTS, platform.list_markers(python), without=without)


def _list_required(requirements: Sequence[str], markers: dict[str, str], *, without: Sequence[str]) -> list[str]:
    """Return the names of the packages that a host needs for some requirements, given the installed versions."""
    installed = list_installed()
    names: list[str] = []
    pending = list(requirements)
    for requirement in pending:
        name = normalize_name(re.split(r"[^\w.-]", requirement)[0])
        marker = requirement.partition(";")[2]
        if name in names or name in without or "extra ==" in marker:  # parsing all extras would delay each connection
            continue
        if marker and not Marker(marker).evaluate(markers):
            continue
        names.append(name)
        if name in installed:
            pending += re.findall(r"(?m)^Requires-Dist: (.*)$", installed[name].read("METADATA").partition("\n\n")[0])
    return names


def _describe_packages(
    names: Sequence[str], title: str, python: str, platform: Platform, *, bundles: Sequence[Path] = ()
) -> Archive:
    """Return some of this project's dependencies in the versions that it has here, with any bundled packages."""
    installed = list_installed()
    versions = {name: installed[name].version for name in names if name in installed}
    write = functools.partial(_pack_packages, names, bundles, python, platform)
    stamps = [(bundle / "__init__.py").stat().st_ctime_ns for bundle in bundles]
    return Archive(_name("packages", [names, versions, stamps, python, platform.uv_name]), title, write)


@functools.cache
def _describe_project() -> Archive:
    files = list_project_files()
    stamps = [(file.path, file.stat().st_size, file.stat().st_mtime_ns) for file in files.values()]
    return Archive(_name("worker", stamps), "the worker", functools.partial(_pack, files))


def describe_sandbox(platform: Platform) -> Archive | None:
    if platform.machine != "x86_64" or platform.glibc is None:
        return None
    return Archive(_name("sandbox", _SANDBOX_PACKAGES), "bubblewrap", _pack_sandbox)


def _name(prefix: str, key: object) -> str:
    return f"{prefix}-{hashlib.sha256(json.dumps(key).encode()).hexdigest()[:16]}"


def _download_python(version: str, platform: Platform, path: Path) -> None:
    """Have uv download and verify the host's build, and pack what it has installed."""
    target = path.with_name("installed")
    system = f"{platform.machine}-{platform.libc}"
    build = f"cpython-{version}-linux-{_UV_BUILDS.get(system, system)}"
    arguments = ["python", "install", build, f"--install-dir={target}", "--no-bin"]
    _run_uv(arguments, purpose=f"download Python {version}", hint="install that version on the host")
    (installation,) = target.glob(f"cpython-{version}.*")
    with tarfile.open(path, "w:gz", compresslevel=3) as archive:
        archive.add(installation, _TOP)


def _pack_packages(names: Sequence[str], bundles: Sequence[Path], python: str, platform: Platform, path: Path) -> None:
    """Copy the installed packages that work on the host, and have uv install the others for it."""
    supported = platform.list_tags(python)
    members = dict(_list_bundled_files(bundles))
    requirements = []
    for name in names:
        distribution = list_installed().get(name)
        if distribution is None:
            requirements.append(name)
            continue
        built_for = re.findall(r"(?m)^Tag: (\S+)", distribution.read("WHEEL"))
        is_suitable = any(not supported.isdisjoint(tags.parse_tag(text)) for text in built_for)
        if is_suitable and not distribution.is_repackaged and not distribution.is_from_source:
            members.update(_list_files(importlib.metadata.Distribution.at(distribution.directory)))
        else:
            requirements.append(f"{name}=={distribution.version}")
    target = path.with_name("installed")
    if requirements and platform.machine not in _UV_MACHINES:
        hint = "install task-swarm there, and run the program on that host"
        raise HostError(f"uv cannot prepare the worker for its processor, {platform.machine}", hint=hint)
    if requirements:
        options = ("--no-deps", f"--python={sys.executable}", f"--python-version={python}", f"--target={target}")
        _run_uv(
            ["pip", "install", *requirements, "--no-build", f"--python-platform={platform.uv_name}", *options],
            purpose=f"prepare a worker for Python {python} on {platform.describe()}",
            hint="if a package has no wheel for that, use another version of Python, or a newer host",
        )
    members.update({str(file.relative_to(target)): file for file in target.rglob("*") if file.is_file()})
    _pack(members, path)


def _list_bundled_files(bundles: Sequence[Path]) -> Iterator[tuple[str, Path]]:
    for bundle in bundles:
        for file in bundle.rglob("*"):
            if file.is_file() and file.suffix != ".pyc":
                yield str(file.relative_to(bundle.parent)), file


def _list_files(distribution: importlib.metadata.Distribution) -> Iterator[tuple[str, Path]]:
    for file in distribution.files or ():
        path = Path(str(file.locate()))
        if file.parts[0] != ".." and file.suffix != ".pyc" and file.name != "direct_url.json" and path.is_file():
            yield str(file), path
        elif file.parts[-2:] == ("bin", "uv"):
            yield "bin/uv", path


def _run_uv(arguments: Sequence[str], *, purpose: str, hint: str) -> None:
    try:
        Indexes(Path.cwd()).run(arguments, purpose=purpose)
    except ConfigurationError as exc:
        raise HostError(str(exc), hint=hint) from None


def _pack(members: Mapping[str, os.PathLike[str]], path: Path) -> None:
    with tarfile.open(path, "w:gz", compresslevel=3, dereference=True) as archive:
        for name, source in members.items():
            archive.add(os.fspath(source), f"{_TOP}/{name}")


def _pack_sandbox(path: Path) -> None:
    with tarfile.open(path, "w:gz") as archive:
        for name, sha256 in _SANDBOX_PACKAGES.items():
            download(f"{_SANDBOX_CHANNEL}/{name}", sha256, path.with_name(name))
            with zipfile.ZipFile(path.with_name(name)) as package:
                data = zstd.decompress(package.read(f"pkg-{name.removesuffix('.conda')}.tar.zst"))
            with tarfile.open(fileobj=io.BytesIO(data)) as files:
                for member in filter(lambda member: _SANDBOX_FILES.fullmatch(member.name), files.getmembers()):
                    content = files.extractfile(member) if member.isfile() else None
                    member.name = f"{_TOP}/{member.name}"
                    archive.addfile(member, content)
