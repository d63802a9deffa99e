"""The preparation of a host. It uses what is already there, and sends only the rest."""

from __future__ import annotations

import asyncio
import collections
import os
import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.dropin.hosts import archives, sameness
from swarm.dropin.hosts.archives import Archive, Platform
from swarm.dropin.hosts.client import get_own_installation
from swarm.dropin.hosts.shell import HostError, Shell
from swarm.formatting.counts import list_names
from swarm.formatting.sizes import format_bytes

__all__: list[str] = []

_AGENT: Final = "from swarm.dropin.hosts.agent import main; main()"
_DESCRIBE_SYSTEM: Final = "uname -sm; getconf GNU_LIBC_VERSION 2>/dev/null || ldd --version 2>&1 | head -n 1"
#: Hosts that print the same name share a cache. A link is created atomically, also on a network file system.
_OPEN_CACHE: Final = """(umask 077; mkdir -p "$cache") &&
{ ln -s "$marker" "$cache/id" 2>/dev/null; readlink "$cache/id"; echo "$cache"; }"""
#: Another program may unpack the same archive at the same time, so it appears with one rename.
_UNPACK: Final = """mkdir "$part.d" && tar -xzof "$part" -C "$part.d" &&
{{ mv -T "$part.d"/* "$cache/{name}" || [ -d "$cache/{name}" ]; }}; status=$?
rm -rf "$part" "$part.d"; [ $status = 0 ]"""
_CHECK_PYTHON: Final = """import ctypes, sqlite3, ssl, sys, venv, zlib
assert sys.implementation.name == "cpython" and "%d.%d" % sys.version_info[:2] + sys.abiflags == sys.argv[1]
print(sys._base_executable)"""
_CHECK_SANDBOX: Final = "--unshare-all --unshare-user --disable-userns --ro-bind / / --proc /proc true </dev/null"


class Plan(NamedTuple):
    """How to start a host's agent.

    Attributes:
        command: The shell's command for it.
        python: The program's interpreter if calls run in place, and otherwise None.
        sandbox: The path of bubblewrap, if calls can be isolated.
        sandbox_problem: Otherwise, the reason, unless they run in place.
        peer_archive: What the worker needs to exchange inputs. One that runs calls in place has few inputs.
        may_pickle: The host can change the program's code, so refusing its pickles would protect nothing.
    """

    command: str
    python: str | None = None
    sandbox: str | None = None
    sandbox_problem: str = ""
    peer_archive: Archive | None = None
    may_pickle: bool = False


class Supplies:
    """What a hub's hosts are compared with, and what they get.

    Attributes:
        paths: The paths that a host must share to run calls in place, and whether calls write to each.
        script_directory: The directory from which the program imports its own modules.
    """

    def __init__(self, python: str, read: Sequence[str], files: Sequence[str], script_directory: str) -> None:
        self.script_directory: Final = script_directory
        self.paths: Final = {**dict.fromkeys(read, False), **dict.fromkeys([os.getcwd(), *files], True)}
        self.umask: Final = os.umask(0o077)
        os.umask(self.umask)
        self.installation: Final = get_own_installation()
        describe = sameness.describe_environment
        self.program: Final = asyncio.create_task(describe(sameness.build_description(python)))
        self.project: Final = asyncio.create_task(describe(sameness.build_description(self.installation)))
        #: One host at a time fills each cache, and each archive is built once.
        self.locks: Final[dict[str, asyncio.Lock]] = collections.defaultdict(asyncio.Lock)

    async def build(self, archive: Archive) -> Path:
        async with self.locks[archive.name]:
            try:
                return await asyncio.to_thread(archive.build)
            except OSError as exc:
                raise HostError(f"this machine cannot prepare {archive.title}: {exc}") from None


class Setup:
    """The preparation of one host. ``on_installing`` gets a description of what is about to be sent."""

    def __init__(self, shell: Shell, supplies: Supplies, on_installing: Callable[[str], None]) -> None:
        self._shell: Final = shell
        self._supplies: Final = supplies
        self._on_installing: Final = on_installing
        self._cache = ""

    async def is_shared(self) -> bool:
        """Return whether the host sees the program's paths and environment."""
        program = await asyncio.shield(self._supplies.program)
        if not await sameness.has_environment(self._shell, sameness.build_description(program.python), program):
            return False
        for path, is_written in self._supplies.paths.items():
            if not await sameness.has_path(self._shell, path, program.python, is_written=is_written):
                return False
        return True

    async def prepare_in_place(self) -> Plan:
        program = await asyncio.shield(self._supplies.program)
        platform = await self._read_platform()
        installation = self._supplies.installation
        project = await asyncio.shield(self._supplies.project)
        description = sameness.build_description(installation)
        if project.version == program.version and await sameness.has_environment(self._shell, description, project):
            command = shlex.join(installation.build_command(_AGENT))
        else:
            parts = archives.describe_worker(program.version, platform)
            await self._install(parts)
            command = self._build_command(program.python, parts)
        await self._shell.run(sameness.export_variables())
        # The interpreter's directory comes first, because the program may be listing the other.
        code = (os.path.dirname(program.python), self._supplies.script_directory)
        return Plan(command, python=program.python, may_pickle=await sameness.can_change(self._shell, code))

    async def prepare_sandbox(self) -> Plan:
        program = await asyncio.shield(self._supplies.program)
        platform = await self._read_platform()
        parts = archives.describe_worker(program.version, platform)
        python = await self._find_python(program.version, [f"python{program.version}", "python3"])
        interpreter = archives.describe_python(program.version, platform)
        await self._install([interpreter, *parts] if python is None else parts)
        if python is None:
            python = await self._find_python(program.version, [f"{self._cache}/{interpreter.name}/bin/python3"])
        if python is None:
            hint = f"install Python {program.version} there, or set XDG_CACHE_HOME to a disk that allows programs"
            raise HostError(f"the Python in {self._cache} does not start", hint=hint)
        peer_archive = archives.describe_peer(program.version, platform)
        sandbox, problem = await self._find_sandbox(platform)
        return Plan(
            self._build_command(python, parts), sandbox=sandbox, sandbox_problem=problem, peer_archive=peer_archive
        )

    async def _read_platform(self) -> Platform:
        _, output = await self._shell.run(_DESCRIBE_SYSTEM)
        system = re.match(r"Linux (\w+)\n", f"{output}\n")
        if system is None:
            raise HostError(f"hosts must run Linux, but this one has {output.partition(chr(10))[0]}")
        glibc = re.search(r"(?:glibc|\)) 2\.(\d+)", output)
        return Platform(system[1], None if glibc is None else int(glibc[1]))

    async def _find_python(self, version: str, candidates: Sequence[str]) -> str | None:
        for python in candidates:
            status, output = await self._shell.run(
                f"{shlex.join([python, '-I', '-c', _CHECK_PYTHON, version])} </dev/null"
            )
            if status == 0:
                return output.rpartition("\n")[2]
        return None

    async def _find_sandbox(self, platform: Platform) -> tuple[str | None, str]:
        """Return the path of bubblewrap, or else None and the reason."""
        status, output = await self._shell.run(f"bwrap {_CHECK_SANDBOX} && command -v bwrap")
        if status == 0:  # Ubuntu lets only its own copy create namespaces
            return output.rpartition("\n")[2], ""
        archive = archives.describe_sandbox(platform)
        if archive is None:
            return None, "it lacks bubblewrap 0.8 or user namespaces"
        try:
            await self._supplies.build(archive)
        except HostError as exc:
            return None, f"it lacks bubblewrap, and {exc}"
        await self._install([archive], is_quiet=True)
        path = f"{self._cache}/{archive.name}/bin/bwrap"
        status, _ = await self._shell.run(f"{shlex.quote(path)} {_CHECK_SANDBOX}")
        if status:
            return None, "it does not allow user namespaces"
        return path, ""

    def _build_command(self, python: str, parts: Sequence[Archive]) -> str:
        path = [f"{self._cache}/{archive.name}" for archive in parts]
        return shlex.join([python, "-I", "-S", "-c", f"import sys; sys.path += {path!a}; {_AGENT}"])

    async def _install(self, wanted: Sequence[Archive], *, is_quiet: bool = False) -> None:
        status, output = await self._shell.run(_OPEN_CACHE)
        if status:
            raise _describe_write_error("its cache", output)
        cache_id, _, self._cache = output.rpartition("\n")
        async with self._supplies.locks[cache_id]:
            # Touching a directory postpones its expiry.
            test = '[ -d "$cache/$one" ] && touch "$cache/$one" || echo "$one"'
            _, output = await self._shell.run(f"for one in {' '.join(one.name for one in wanted)}; do {test}; done")
            missing = [archive for archive in wanted if archive.name in output.split()]
            paths = await asyncio.gather(*map(self._supplies.build, missing))
            if missing and not is_quiet:
                titles = list(dict.fromkeys(archive.title for archive in missing))
                self._on_installing(f"{list_names(titles)} ({format_bytes(sum(map(os.path.getsize, paths)))})")
            for archive, path in zip(missing, paths, strict=True):
                await self._send(archive, path)

    async def _send(self, archive: Archive, path: Path) -> None:
        try:
            await self._shell.send_file(path)
        except HostError as exc:
            if str(exc) or not self._shell.errors or not self._shell.errors[-1].startswith("head:"):
                raise
            raise _describe_write_error(self._cache, self._shell.errors[-1]) from None
        status, output = await self._shell.run(_UNPACK.format(name=archive.name))
        if status:
            raise _describe_write_error(self._cache, output)


def _describe_write_error(directory: str, output: str) -> HostError:
    cause = output.partition("\n")[0].rpartition(": ")[2]
    hint = "free some space there, or choose another disk: --on 'ssh HOST env XDG_CACHE_HOME=DIRECTORY'"
    return HostError(f"cannot write to {directory}: {cause}", hint=hint)
