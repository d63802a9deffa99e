"""Install what the demo and the tests need. ``scripts/setup`` and the other installation scripts call this.

It needs only the standard library, and writes only to the checkout, the virtual environment and the user's cache.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / (os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "task-swarm"
VENV = Path(os.path.normpath(ROOT / (os.environ.get("SWARM_VENV") or ".venv")))
#: The versions of Python for which every dependency has wheels, newest first.
PYTHONS = ("3.14", "3.13", "3.12", "3.11")
#: The second Python for tests of sent code. It always differs from the suite's.
OTHER_PYTHON = "3.15"
#: Each lock is a superset of the previous one, so a larger environment also satisfies a smaller request.
LOCKS = ("root", "dev")
#: The version and the binary of each conda-forge package.
PROGRAMS = {
    "kubo": ("0.40.1", "ipfs"),
    "nodejs": ("26.10.0", "node"),
    "powershell": ("7.6.6", "pwsh"),
    "seaweedfs": ("4.18", "weed"),
}
#: For each emulated platform: its names in conda and in uv, its interpreter, and the directory of its packages.
EMULATED = {
    "arm": ("linux-aarch64", "aarch64-manylinux_2_34", "bin/python", f"lib/python{PYTHONS[0]}/site-packages"),
    "wine": ("win-64", "x86_64-pc-windows-msvc", "python.exe", "Lib/site-packages"),
}
#: Locks are complete, and the worker's leaves out some requirements on purpose.
FROM_LOCK = ("--no-deps", "--require-hashes", "-r")
#: A file that is written last, and records what a directory was installed from.
STAMP = ".task-swarm"
TAIL_LINES = 8
DOWNLOAD_TIMEOUT_S = 120

PRINT_WHEEL_DIRECTORY = """
import sysconfig
print(sysconfig.get_config_var("WHEEL_PKG_DIR") or sysconfig.get_path("stdlib") + "/ensurepip/_bundled")
"""
CREATE_PREFIX = """
import asyncio, os, pathlib, sys
library, spec, prefix, cache, *foreign = sys.argv[1:]
sys.path.insert(0, library)
sys.tracebacklimit = 0
import rattler

async def create():
    client = rattler.Client([rattler.networking.RetryMiddleware()])
    gateway = rattler.Gateway(pathlib.Path(cache, "index"), client=client)
    platform, system = rattler.Platform.current(), rattler.VirtualPackage.detect()
    if foreign:
        platform = rattler.Platform(foreign[0])
    if platform.is_windows:
        name, build = rattler.PackageName("__win"), rattler.BuildString("0")
        system = [rattler.GenericVirtualPackage(name, rattler.Version("10"), build)]
    records = await rattler.solve(["conda-forge"], [spec], gateway, [platform, "noarch"], virtual_packages=system)
    packages = pathlib.Path(cache, "packages")
    await rattler.install(records, prefix, packages, platform=platform, client=client, show_progress=False)

asyncio.run(create())
os._exit(0)  # do not finalize the interpreter while rattler's threads run
"""


class InstallError(Exception):
    """A failed installation. The arguments are the lines of its message."""


def report(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def read_text(path: Path) -> str:
    return path.read_text(errors="replace").strip() if path.exists() else ""


def read_pin(lock: str, package: str) -> str:
    return read_text(ROOT / f"locks/{lock}.txt").partition(f"\n{package}==")[2].split(maxsplit=1)[0]


def hash_files(*names: str) -> str:
    return hashlib.sha256(b"".join((ROOT / name).read_bytes() for name in names)).hexdigest()


def read_output(*command: str | Path) -> str:
    """Return a command's output, or an empty string if it fails."""
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def run(*command: str | Path, log: Path) -> None:
    with log.open("w") as file:
        result = subprocess.run(
            command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=file, stderr=file, close_fds=False, check=False
        )
    if result.returncode:
        raise InstallError(*read_text(log).splitlines()[-TAIL_LINES:], f"full log: {log}")


@contextlib.contextmanager
def step(name: str, remedy: str = "check the network connection and free disk space, then try again") -> Iterator[None]:
    report(f"installing {name} …")
    try:
        yield
    except InstallError as exc:
        raise InstallError(f"could not install {name}", *exc.args, remedy) from None
    except OSError as exc:
        raise InstallError(f"could not install {name}: {exc}", remedy) from None


def ensure(directory: Path, is_ready: Callable[[], bool], install: Callable[[], None]) -> None:
    """Install a directory unless it is ready, after waiting for any other process that is installing it."""
    if is_ready():
        return
    lock = CACHE / "locks" / hashlib.sha256(bytes(directory.resolve())).hexdigest()
    lock.parent.mkdir(parents=True, exist_ok=True)
    with lock.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        os.set_inheritable(file.fileno(), True)  # if this process is killed, a child may still be writing
        if not is_ready():
            install()


# pip


def find_pip(python: str | Path) -> list[str | Path]:
    """Return a command that runs pip from its wheel. Most builds of Python include one, but Debian's does not."""
    bundled = Path(read_output(python, "-I", "-c", PRINT_WHEEL_DIRECTORY))
    wheel = next(bundled.glob("pip-*.whl"), None) or download_pip()
    return [python, "-I", wheel / "pip"]


def use_index_of_pip(python: Path) -> None:
    """Make uv use the package index that pip is configured for, and the system's certificates."""
    os.environ["UV_SYSTEM_CERTS"] = "1"
    index = os.environ.get("PIP_INDEX_URL") or read_output(python, "-m", "pip", "config", "get", "global.index-url")
    if index:
        os.environ["UV_DEFAULT_INDEX"] = index


def download_pip() -> Path:
    import html
    import urllib.parse
    import urllib.request

    wheel = CACHE / f"pip-{read_pin('build', 'pip')}-py3-none-any.whl"

    def is_pinned(content: bytes) -> bool:
        return hashlib.sha256(content).hexdigest() in read_text(ROOT / "locks/build.txt")

    def download() -> None:
        index = (os.environ.get("PIP_INDEX_URL") or "https://pypi.org/simple").rstrip("/")
        with urllib.request.urlopen(f"{index}/pip/", timeout=DOWNLOAD_TIMEOUT_S) as page:  # noqa: S310
            link = re.search(rf'href="([^"]*{re.escape(wheel.name)}[^"]*)"', page.read().decode())
        if link is None:
            raise InstallError(f"the package index does not list {wheel.name}")
        url = urllib.parse.urljoin(page.url, html.unescape(link[1]))
        with urllib.request.urlopen(url, timeout=DOWNLOAD_TIMEOUT_S) as response:  # noqa: S310
            content = response.read()
        if not is_pinned(content):
            raise InstallError(f"{wheel.name} does not match its hash in locks/build.txt")
        wheel.write_bytes(content)

    ensure(wheel, lambda: wheel.exists() and is_pinned(wheel.read_bytes()), download)
    return wheel


# conda-forge


def install_rattler() -> Path:
    """Install the conda client, and return its directory. One wheel serves all versions of Python."""
    directory = CACHE / f"py-rattler-{read_pin('conda', 'py-rattler')}"

    def install() -> None:
        shutil.rmtree(directory, ignore_errors=True)
        options = ("--target", directory, "--only-binary=:all:", "--no-compile", *FROM_LOCK, "locks/conda.txt")
        run(*find_pip(sys.executable), "install", *options, log=CACHE / "py-rattler.log")
        (directory / STAMP).touch()

    ensure(directory, (directory / STAMP).exists, install)
    return directory


def install_from_conda(package: str, version: str, binary: Path, variable: str, *foreign_platform: str) -> Path:
    """Install a package so that it provides ``binary``. With ``variable``, the user can supply another."""
    prefix = binary.parent if binary.suffix == ".exe" else binary.parents[1]
    # A prefix contains its own path, so it cannot be built elsewhere and then renamed.
    incomplete = Path(f"{prefix}.incomplete")

    def is_ready() -> bool:
        has_version = any(prefix.glob(f"conda-meta/{package}-{version}[.-]*.json"))
        return has_version and binary.exists() and not incomplete.exists()

    def install() -> None:
        remedy = f"try again when conda-forge is reachable, or set {variable} to your own {binary.name} {version}"
        with step(f"{package} {version} from conda-forge", remedy):
            arguments = (install_rattler(), f"{package}={version}", prefix, CACHE / "conda", *foreign_platform)
            incomplete.touch()
            shutil.rmtree(prefix, ignore_errors=True)
            run(sys.executable, "-I", "-c", CREATE_PREFIX, *arguments, log=Path(f"{prefix}.log"))
            incomplete.unlink()

    ensure(prefix, is_ready, install)
    return binary


def install_program(package: str) -> Path:
    version, name = PROGRAMS[package]
    variable = f"SWARM_{package.upper()}"
    own = os.environ.get(variable)
    if not own:
        return install_from_conda(package, version, CACHE / package / "bin" / name, variable)
    if not (os.path.isfile(own) and os.access(own, os.X_OK)):
        raise InstallError(f"{variable}={own} is not executable", f"unset it, or set it to the path of {name}")
    return Path(own)


def install_python(version: str = PYTHONS[0]) -> Path:
    return install_from_conda("python", version, CACHE / f"python-{version}/bin/python", "PYTHON")


def install_other_python() -> Path:
    python = install_python(OTHER_PYTHON)
    wheels = python.parents[1] / "wheels"
    pins = [f"{name}=={read_pin('dev', name)}" for name in ("blake3", "msgspec")]

    def download() -> None:
        with step(f"wheels for Python {OTHER_PYTHON}"):
            options = ("--only-binary=:all:", "--no-deps", "--dest", wheels)
            run(*find_pip(python), "download", *options, *pins, log=CACHE / "wheels.log")
        (wheels / "pins").write_text("\n".join(pins))

    ensure(wheels, lambda: read_text(wheels / "pins").split() == pins, download)
    return wheels.parent


def install_other_environment() -> Path:
    """Create an environment in which the tests of the drop-ins run on ``OTHER_PYTHON``, and return its directory."""
    directory = VENV / f"python-{OTHER_PYTHON}"

    def install() -> None:
        log = Path(f"{directory}.log")
        use_index_of_pip(VENV / "bin/python")
        run(install_python(OTHER_PYTHON), "-I", "-m", "venv", "--clear", "--without-pip", directory, log=log)
        pip = (VENV / "bin/uv", "pip", "install", "--python", directory, "--no-deps")
        excluded = directory / "excluded.txt"
        excluded.write_text("ckzg\nlru-dict\norjson\n")  # uv would compile them
        with step(f"the packages of locks/dev.txt for Python {OTHER_PYTHON}"):
            run(*pip, "--excludes", excluded, "-r", "locks/dev.txt", "-e", ".", log=log)
            # Only the harness needs it. Its wheel asks for glibc 2.39, but also loads with Debian 12's.
            platform = f"--python-platform={os.uname().machine}-manylinux_2_39"
            run(*pip, "--no-build", platform, f"orjson=={read_pin('dev', 'orjson')}", log=log)
        (directory / STAMP).write_text(describe_environment("dev"))

    install_environment("dev")
    ensure(directory, lambda: read_text(directory / STAMP) == describe_environment("dev"), install)
    return directory


def install_emulated_python(name: str) -> Path:
    """Install Python for another platform with a worker's packages, and return its prefix."""
    platform, target, binary, packages = EMULATED[name]
    version = PYTHONS[0]
    prefix = CACHE / f"python-{version}-{platform}"
    lock = "swarm/installer/worker.txt"

    def install() -> None:
        native = install_python(version)
        shutil.rmtree(prefix, ignore_errors=True)
        install_from_conda("python", version, prefix / binary, "PYTHON", platform)
        log = Path(f"{prefix}.log")
        use_index_of_pip(VENV / "bin/python")
        with step(f"the packages of {lock} for {platform}"):
            options = ("--python", native, "--python-platform", target, "--target", prefix / packages)
            run(VENV / "bin/uv", "pip", "install", *options, *FROM_LOCK, lock, log=log)
        # An emulator takes minutes for this. It fails for a few files that are never imported.
        read_output(native, "-I", "-m", "compileall", "-q", "-x", "/tests?/", (prefix / packages).parent)
        (prefix / STAMP).write_text(hash_files(lock))

    ensure(prefix / packages, lambda: read_text(prefix / STAMP) == hash_files(lock), install)
    return prefix


# The virtual environment


def read_version(python: str | Path) -> str:
    return read_output(python, "-I", "-S", "-c", "import sys; print(sys.version)")


def choose_python() -> str | Path:
    """Return an interpreter for which every dependency has wheels, and install one if necessary."""
    candidates = [VENV / "bin/python", f"python{PYTHONS[0]}", "python3"]
    if requested := os.environ.get("PYTHON"):
        candidates = [requested]
    for candidate in candidates:
        if read_version(candidate).startswith(PYTHONS):
            return candidate
    report(f"some packages lack wheels for Python {sys.version.split()[0]}, so this will use {PYTHONS[0]}")
    return install_python()


def install_packages(*arguments: str) -> None:
    """Install with uv, which is much faster, or else with pip, for example if only pip has the right settings."""
    python, log = VENV / "bin/python", VENV / "pip.log"
    try:
        run(VENV / "bin/uv", "pip", "install", "--python", python, *arguments, log=log)
    except InstallError:
        run(python, "-m", "pip", "install", *arguments, log=log)


def describe_environment(lock: str) -> str:
    scripts = ("scripts/dev/bundle_libp2p.py", "scripts/dev/installer.py")
    digest = hash_files("pyproject.toml", *scripts, "locks/build.txt", f"locks/{lock}.txt")
    return f"{ROOT} {lock} {digest}"


def set_environment_aside() -> None:
    """Rename the environment instead of deleting it, because the user may have added packages."""
    old = VENV.rename(tempfile.mkdtemp(prefix=f"{VENV.name}.old-", dir=VENV.parent))
    report(f"the earlier environment is now {old}; install any packages of your own again, then delete it")


def copy_libp2p_for_mypy() -> None:
    """Install the bundled libp2p as its own stubs, because mypy cannot find it where it is."""
    for bundle in VENV.glob("lib/python3*/site-packages/swarm_bundled"):
        stubs = bundle.with_name("libp2p-stubs")
        shutil.rmtree(stubs, ignore_errors=True)
        shutil.copytree(bundle / "libp2p", stubs)
        (stubs / "__init__.py").rename(stubs / "__init__.pyi")


def create_environment(lock: str) -> None:
    base, python, log = choose_python(), VENV / "bin/python", VENV / "pip.log"
    (VENV / STAMP).unlink(missing_ok=True)
    version = read_version(base)
    # Without the activation script, which venv writes last, an earlier run was interrupted.
    if read_version(python) != version or not (VENV / "bin/activate").exists():
        with step(
            f"an environment for Python {version.split()[0]}", "set SWARM_VENV to a directory that you can write to"
        ):
            if (VENV / "pyvenv.cfg").exists() and read_version(python) != version:
                set_environment_aside()
            run(base, "-I", "-m", "venv", "--without-pip", VENV, log=CACHE / "venv.log")
    with step("build tools"):
        run(*find_pip(python), "install", "--no-compile", *FROM_LOCK, "locks/build.txt", log=log)
    use_index_of_pip(python)
    os.environ.setdefault("UV_COMPILE_BYTECODE", "1")
    with step(f"the packages of locks/{lock}.txt", "try again, or see docs/reference/installation.md#platforms"):
        install_packages("--no-build-isolation", *FROM_LOCK, f"locks/{lock}.txt")
    with step("the project"):
        install_packages("--no-build-isolation", "--no-deps", "--force-reinstall", "-e", ".")
    if lock == "dev":
        copy_libp2p_for_mypy()
    try:
        run(python, "-m", "compileall", "-q", "swarm", "rendezvous", log=log)
    except InstallError:
        report("cannot write bytecode in this checkout; start-up will be slower")
    (VENV / STAMP).write_text(describe_environment(lock))
    report(f"ready: {VENV}/bin/swarm, swarm-worker, swarm-root")


def install_environment(lock: str) -> None:
    if lock in ("demo", "worker"):  # released aliases
        lock = "root"
    if lock not in LOCKS:
        raise InstallError(f"unknown dependency set: {lock}", f"choose one of {', '.join(LOCKS)}")

    def is_ready() -> bool:
        if not ((VENV / "bin/python").exists() and (VENV / "bin/swarm").exists()):
            return False
        return read_text(VENV / STAMP) in map(describe_environment, LOCKS[LOCKS.index(lock) :])

    ensure(VENV, is_ready, lambda: create_environment(lock))


def install_hardhat() -> Path:
    """Install the npm packages, and return the path of Node.js."""
    node, modules = install_program("nodejs"), ROOT / "node_modules"
    digest = hash_files("package.json", "package-lock.json", ".npmrc")

    def install() -> None:
        os.environ["NODE_DISABLE_COMPILE_CACHE"] = "1"  # it would be left behind in the temporary directory
        # No package needs an install script. Disabling them prevents code from running during installation.
        options = ("--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier", f"--cache={CACHE}/npm")
        with step("npm packages"):
            run(node, node.with_name("npm"), "ci", *options, log=CACHE / "npm.log")
        (modules / STAMP).write_text(digest)

    ensure(modules, lambda: read_text(modules / STAMP) == digest, install)
    return node


COMMANDS: dict[str, Callable[..., Path | None]] = {
    "emulator": install_emulated_python,
    "environment": install_environment,
    "hardhat": install_hardhat,
    "other_environment": install_other_environment,
    "other_python": install_other_python,
    "program": install_program,
    "python": install_python,
}


def main(command: str, *arguments: str) -> None:
    os.environ["PIP_DISABLE_PIP_VERSION_CHECK"] = "1"
    try:
        if path := COMMANDS[command](*arguments):
            print(path)
    except InstallError as exc:
        sys.exit("error: " + "\n       ".join(exc.args))
    except OSError as exc:
        sys.exit(f"error: {exc}\n       set XDG_CACHE_HOME and SWARM_VENV to directories that you can write to")
    except KeyboardInterrupt:
        report("\ninterrupted; run the same command to continue")
        sys.exit(130)


if __name__ == "__main__":
    main(*sys.argv[1:])
