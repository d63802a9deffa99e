"""The preparation of a host. It uses what is already there, and sends only the rest."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from swarm.apps.programs.hosts import archives, sameness
from swarm.apps.programs.hosts.archives import Archive, Platform
from swarm.apps.programs.hosts.client import NO_SANDBOX
from swarm.apps.programs.hosts.shell import HostError, Shell, hash_file
from swarm.apps.programs.hosts.supplies import Supplies
from swarm.apps.programs.hosts.uplink import Upload
from swarm.system.process.inventory import COUNT_FILE
from swarm.system.text.counts import list_names
from swarm.system.text.sizes import format_bytes

_AGENT: Final = "from swarm.apps.programs.hosts.agent import main; main()"
_DESCRIBE_SYSTEM: Final = "uname -sm; getconf GNU_LIBC_VERSION 2>/dev/null || ldd --version 2>&1 | head -n 1"
HOME_CACHE: Final = '"${XDG_CACHE_HOME:-$HOME/.cache}/task-swarm/hosts"'
_LOCAL_CACHES: Final = tuple(f'"{disk}/task-swarm-hosts-$(id -u)"' for disk in ("/var/tmp", "${TMPDIR:-/tmp}"))  # noqa: S108
#: A home that had no room for the worker is not filled again by every run.
_HAS_LOCAL_CACHE: Final = f'[ -z "$XDG_CACHE_HOME" ] && [ -O {_LOCAL_CACHES[0]} ]'
#: Outside the home, another user may have created the directory.
_CHECK_OWNER: Final = """[ "$(stat -c %u:%a "$cache")" = "$(id -u):700" ]"""
#: The cache must allow programs. Hosts that print the same name share it. A link is created atomically, also on a
#: network file system.
_OPEN_CACHE: Final = """rm -f "$part" 2>/dev/null; cache={cache}; part=$cache/part-$marker
export SWARM_HOST_CACHE="$cache"
(umask 077; mkdir -p "$cache" && {check} && echo : | tee "$part" >/dev/null && chmod +x "$part" && "$part") &&
rm "$part" && {{ ln -s "$marker" "$cache/id" 2>/dev/null; readlink "$cache/id"; echo "$cache"; }}"""
#: ``count`` counts files as ``system.process.inventory`` does. ``is_whole`` fails if a directory is missing, has no
#: record or has lost files. Otherwise, it touches the directory to postpone its expiry.
_COUNT_FILES: Final = f"""count() {{ find "$1" -type f ! -name '*.pyc' ! -name {COUNT_FILE} 2>/dev/null | wc -l; }}
is_whole() {{ [ "$(count "$1")" -ge "$(cat "$1/{COUNT_FILE}")" ] && touch "$1"; }} 2>/dev/null"""
#: Another program may unpack the same archive at the same time, so it appears with one rename. A damaged directory may
#: be in use, so it only gets the files that it lacks.
_UNPACK: Final = f"""is_whole "$cache/$one" || {{
mkdir "$part.d" && tar -xzof "$upload" -C "$part.d" && set -- "$part.d"/* &&
count "$1" >"$1/{COUNT_FILE}" &&
{{ mv -T "$1" "$cache/$one" 2>/dev/null || cp -an "$1/." "$cache/$one" || is_whole "$cache/$one"; }}; }}; status=$?
rm -rf "$upload" "$part.d"; [ $status = 0 ]"""
_CHECK_PYTHON: Final = """import _ctypes, _sqlite3, _ssl, importlib.machinery, sys, zlib
assert importlib.machinery.PathFinder.find_spec("venv")
if sys.version_info >= (3, 14): import _zstd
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

    @property
    def mode(self) -> str:
        if self.python is not None:
            return "in place"
        return NO_SANDBOX if self.sandbox is None else "sandbox"


class Setup:
    """The preparation of one host. ``on_installing`` gets a description of what is about to be sent."""

    def __init__(self, shell: Shell, supplies: Supplies, upload: Upload, on_installing: Callable[[str], None]) -> None:
        self._upload: Final = upload
        self._shell: Final = shell
        self._supplies: Final = supplies
        self._on_installing: Final = on_installing
        #: The directory of each installed archive, by its name.
        self._paths: Final[dict[str, str]] = {}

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
            python = await self._find_python(program.version, [f"{self._paths[interpreter.name]}/bin/python3"])
        if python is None:
            hint = f"install Python {program.version} there"
            raise HostError(f"the Python in {self._paths[interpreter.name]} does not start", hint=hint)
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
                f"{shlex.join([python, '-I', '-S', '-c', _CHECK_PYTHON, version])} </dev/null"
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
        path = f"{self._paths[archive.name]}/bin/bwrap"
        status, _ = await self._shell.run(f"{shlex.quote(path)} {_CHECK_SANDBOX}")
        if status:
            return None, "it does not allow user namespaces"
        return path, ""

    def _build_command(self, python: str, parts: Sequence[Archive]) -> str:
        path = [self._paths[archive.name] for archive in parts]
        return shlex.join([python, "-I", "-S", "-c", f"import sys; sys.path += {path!a}; {_AGENT}"])

    async def _install(self, wanted: Sequence[Archive], *, is_quiet: bool = False) -> None:
        """Put some archives in the first cache that can take them."""
        status, _ = await self._shell.run(f"{_COUNT_FILES}\n{_HAS_LOCAL_CACHE}")
        caches = [HOME_CACHE, *_LOCAL_CACHES] if status else [*_LOCAL_CACHES, HOME_CACHE]
        errors = {}
        for cache in caches:
            status, errors[cache] = await self._fill_cache(cache, wanted, is_quiet=is_quiet)
            if status == 0:
                return
        cause = errors[HOME_CACHE].partition("\n")[0].rpartition(": ")[2]
        hint = "free some space there, or choose another disk: --on 'ssh HOST env XDG_CACHE_HOME=DIRECTORY'"
        raise HostError(f"cannot write to its cache or a temporary directory: {cause}", hint=hint)

    async def _fill_cache(self, cache: str, wanted: Sequence[Archive], *, is_quiet: bool) -> tuple[int, str]:
        """Return the status and the output of the step that has failed, if any."""
        check = ":" if cache == HOME_CACHE else _CHECK_OWNER
        status, output = await self._shell.run(_OPEN_CACHE.format(cache=cache, check=check))
        if status:
            return status, output
        cache_id, _, directory = output.rpartition("\n")
        self._paths.update({archive.name: f"{directory}/{archive.name}" for archive in wanted})
        async with self._supplies.locks[cache_id]:
            names = " ".join(archive.name for archive in wanted)
            _, output = await self._shell.run(f'for one in {names}; do is_whole "$cache/$one" || echo "$one"; done')
            missing = [archive for archive in wanted if archive.name in output.split()]
            return await self._send(missing, is_quiet=is_quiet)

    async def _send(self, missing: Sequence[Archive], *, is_quiet: bool) -> tuple[int, str]:
        """Send and unpack some archives. An unfinished upload stays in the cache, and a later run continues it."""
        paths = await asyncio.gather(*map(self._supplies.build, missing))
        # Archives of one name can differ in their bytes, because they record times.
        digests = {path: await asyncio.to_thread(hash_file, path) for path in paths}
        offsets = []
        for path in paths:
            await self._select_upload(digests[path])
            offsets.append(await self._shell.count_received(path))
        if missing and not is_quiet:
            titles = list(dict.fromkeys(archive.title for archive in missing))
            size = format_bytes(sum(map(os.path.getsize, paths)) - sum(offsets))
            self._on_installing(f"{list_names(titles)} ({size}{' left' if any(offsets) else ''})")
        for archive, path, offset in zip(missing, paths, offsets, strict=True):
            await self._select_upload(digests[path])
            status, output = await self._shell.send_file(path, self._upload, offset)
            if status == 0:
                status, output = await self._shell.run(f"one={archive.name}; {_UNPACK}")
            if status:
                await self._shell.run('rm -f "$upload"')  # it would keep the disk full
                return status, output
        return 0, ""

    async def _select_upload(self, digest: str) -> None:
        await self._shell.run(f'upload="$cache/upload-{digest}"')
