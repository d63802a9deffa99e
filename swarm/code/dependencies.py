"""The lock of a bundle, from a script's metadata, the project's lock file or the installed versions."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.metadata
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import uv
from packaging.requirements import InvalidRequirement, Requirement

from swarm.code.bundle import Lock
from swarm.errors import ConfigurationError
from swarm.functions.distributions import Distribution, list_installed, normalize_name

__all__: list[str] = []

OWN_DISTRIBUTION: Final = "task-swarm"
#: The oldest version that a worker may have.
OLDEST_PYTHON: Final = "3.11"
INSTALLED: Final = "the installed versions"
_METADATA_HINT: Final = "list the packages that workers need in a PEP 723 block at the top of the script"
#: From PEP 723.
_METADATA: Final = re.compile(r"(?m)^# /// script$\s(?P<content>(^#(| .*)$\s)+)^# ///$")


def build_lock(file: Path | None, imported: Collection[Distribution]) -> tuple[Lock, str]:
    """Return a lock, and the name of its source.

    Args:
        file: The module of the function, if that belongs to the project.
        imported: The distributions that the code imports.

    Raises:
        ConfigurationError: The dependencies cannot be installed from an index.
    """
    try:
        if file is not None:
            if (metadata := _read_metadata(file)) is not None:
                return _lock_script(file, metadata), f"the metadata in {file.name}"
            if (lock_file := _find_lock_file(file)) is not None:
                return _read_lock_file(lock_file), lock_file.name
        return _lock_installed(imported), INSTALLED
    except (tomllib.TOMLDecodeError, InvalidRequirement, msgspec.ValidationError) as exc:
        raise ConfigurationError(f"the dependencies of {file} are invalid: {exc}") from None


def _read_metadata(file: Path) -> dict[str, Any] | None:
    match = _METADATA.search(file.read_text(encoding="utf-8-sig", errors="replace"))
    if match is None:
        return None
    return tomllib.loads("\n".join(line[2:] for line in match["content"].splitlines()))


def _lock_script(file: Path, metadata: Mapping[str, Any]) -> Lock:
    """Resolve a script's dependencies, to the installed versions if it allows those."""
    sources = metadata.get("tool", {}).get("uv", {}).get("sources", {})
    requirements = []
    for requirement in map(Requirement, msgspec.convert(metadata.get("dependencies", []), list[str])):
        name = normalize_name(requirement.name)
        if name == OWN_DISTRIBUTION:
            continue
        if requirement.url or name in map(normalize_name, sources):
            raise _build_source_error(name, file.name)
        requirements.append(str(requirement))
    lock = _resolve(requirements, [_list_pins(), []])
    return msgspec.structs.replace(lock, requires_python=msgspec.convert(metadata.get("requires-python"), str | None))


def _lock_installed(imported: Collection[Distribution]) -> Lock:
    names = {distribution.name for distribution in imported}
    names.update(*map(_list_loaded_extras, imported))
    return _resolve(sorted(names - {OWN_DISTRIBUTION}), [_list_pins()])


def _list_loaded_extras(distribution: Distribution) -> set[str]:
    """Return the optional dependencies that this program uses, as pandas uses pyarrow if that is installed."""
    texts = importlib.metadata.PathDistribution(distribution.directory).requires or ()
    names = {normalize_name(re.split(r"[^\w.-]", text)[0]) for text in texts if "extra" in text.partition(";")[2]}
    installed = list_installed()
    optional = (installed[name] for name in names & installed.keys())
    return {one.name for one in optional if one.is_loaded and not one.is_from_source}


def _list_pins() -> list[str]:
    """Return a constraint for each installed version. Public indexes have no local versions, such as ``2.9+cpu``."""
    versions = {name: one.version.partition("+")[0] for name, one in sorted(list_installed().items())}
    return [f"{name}=={version}" for name, version in versions.items() if re.fullmatch(r"\d[\w.!]*", version)]


def _resolve(requirements: Sequence[str], choices: Iterable[Sequence[str]]) -> Lock:
    """Lock requirements with the first list of constraints that allows it, for as many Python versions as possible."""
    if not requirements:
        return Lock()
    pythons = dict.fromkeys((OLDEST_PYTHON, f"{sys.version_info.major}.{sys.version_info.minor}"))
    attempts = [(constraints, python) for constraints in choices for python in pythons]
    cache = _get_cache_file(msgspec.json.encode([requirements, attempts]))
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(cache.read_bytes(), type=Lock)
    for constraints, python in attempts:
        try:
            lock = _compile(requirements, constraints, python)
        except ConfigurationError as exc:
            error = exc
            continue
        with contextlib.suppress(OSError):  # a partly written file is invalid, and will be replaced
            cache.parent.mkdir(parents=True, exist_ok=True)
            cache.write_bytes(msgspec.json.encode(lock))
        return lock
    raise error


def _get_cache_file(key: bytes) -> Path:
    home = Path(os.path.expanduser(os.environ.get("XDG_CACHE_HOME") or "~/.cache"))
    return home / OWN_DISTRIBUTION / "locks" / f"{hashlib.sha256(key).hexdigest()}.json"


def _compile(requirements: Sequence[str], constraints: Sequence[str], python: str) -> Lock:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "requirements.in").write_text("\n".join(requirements), encoding="utf-8")
        Path(directory, "constraints.txt").write_text("\n".join(constraints), encoding="utf-8")
        command = ["pip", "compile", f"{directory}/requirements.in", f"--constraints={directory}/constraints.txt"]
        command += ["--universal", "--no-build", f"--python={sys.executable}", f"--python-version={python}"]
        return _parse_lock(_export(command), "the index")


def _find_lock_file(file: Path) -> Path | None:
    for directory in file.parents:
        for name in ("uv.lock", "pylock.toml"):
            if (directory / name).is_file():
                return directory / name
        if (directory / ".git").exists() or (directory / "pyproject.toml").exists():
            break
    return None


def _read_lock_file(file: Path) -> Lock:
    if file.name != "uv.lock":
        return _parse_lock(file.read_text(encoding="utf-8-sig"), file.name)
    command = ["export", f"--project={file.parent}", "--frozen", "--no-dev", f"--prune={OWN_DISTRIBUTION}"]
    return _parse_lock(_export(command), file.name)


def _export(arguments: Sequence[str]) -> str:
    """Run a uv command that prints a lock in the format of PEP 751."""
    command = [uv.find_uv_bin(), *arguments, "--format=pylock.toml", "--quiet", "--color=never"]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", check=False)
    if done.returncode:
        raise ConfigurationError(f"uv cannot lock the code's dependencies:\n{done.stderr.strip()}", hint=_METADATA_HINT)
    return done.stdout


def _parse_lock(text: str, source: str) -> Lock:
    packages = []
    document = tomllib.loads(text)
    for entry in document.get("packages", ()):
        name = normalize_name(entry.get("name", ""))
        if name == OWN_DISTRIBUTION or "directory" in entry or "vcs" in entry:  # their modules are sent instead
            continue
        if "archive" in entry:
            raise _build_source_error(name, source)
        hashes = {wheel.get("hashes", {}).get("sha256") for wheel in entry.get("wheels", ())} - {None}
        packages.append(
            {"name": name, "version": entry.get("version"), "hashes": sorted(hashes), "marker": entry.get("marker")}
        )
    return msgspec.convert({"packages": packages, "groups": document.get("default-groups", ())}, Lock)


def _build_source_error(name: str, source: str) -> ConfigurationError:
    return ConfigurationError(
        f"{source} takes {name} from a URL or a path, but workers install only from their own indexes",
        hint="use a release; or remove it from the dependencies and install it here, so that its modules are sent",
    )
