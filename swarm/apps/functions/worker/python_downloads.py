"""The download of other versions of Python from the root. The worker's own lock has their digests."""

from __future__ import annotations

import gzip
import hashlib
import sys
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs
import trio

from swarm.apps.functions.worker.commands import Commands, build_error
from swarm.errors import ApiError, ApiUnreachable
from swarm.installer.python import Build, list_local_builds
from swarm.model import RefusalCode
from swarm.system.process.inventory import has_lost_files, record_files
from swarm.worker.api.client import ApiClient
from swarm.worker.inputs.cache import Workspace
from swarm.worker.inputs.root import PATIENCE_S
from swarm.worker.inputs.trees import record_size

#: A download is measured against the disk limit whenever it has grown by this much.
_MEASURE_STEP_BYTES: Final = 4_000_000
#: The pauses between attempts outlast a restart of the root.
_ATTEMPTS: Final = 4
_PAUSE_S: Final = PATIENCE_S / (_ATTEMPTS - 1)
#: The root has another lock, or cannot reach conda-forge.
_FINAL_REFUSALS: Final = (RefusalCode.NOT_FOUND, RefusalCode.INTERNAL)
#: Programs rarely import these parts of the standard library.
_UNCOMPILED: Final = "/lib/python[^/]*/(idlelib|lib2to3|site-packages|test|tkinter|turtledemo)/"


class PythonUnavailable(Exception):
    """A version of Python cannot be had, and another attempt would not help."""


#: The root may have to download it first.
_ROOT_TIMEOUT_S: Final = 600.0


def list_downloadable(variables: Mapping[str, str]) -> dict[str, Build]:
    """Return the builds that this worker may download, by their minor version."""
    if variables.get("UV_PYTHON_DOWNLOADS") in ("never", "manual"):
        return {}
    return list_local_builds()


@attrs.frozen
class PythonDownloads:
    """The root's builds of Python.

    Attributes:
        builds: The build for each minor version that the machine lacks.
    """

    builds: Mapping[str, Build]
    api: ApiClient
    commands: Commands

    def locate(self, version: str, directory: Path) -> Path:
        """Return the prefix of a version in its workspace. It exists only if it is complete."""
        return directory / self.builds[version].sha256[:12]

    async def ensure(self, version: str, workspace: Workspace) -> Path:
        """Return the interpreter in a workspace, downloading it if necessary.

        Raises:
            PythonUnavailable: The root does not serve the locked build.
            TaskFailed: The root is unreachable, or the build exceeds the owner's limits.
            TaskDeferred: The monthly traffic cap has been reached.
        """
        prefix = self.locate(version, workspace.path)
        if not prefix.exists() or await trio.to_thread.run_sync(has_lost_files, workspace.path):
            await workspace.clear()
            staged = workspace.path / "staged"
            await self._unpack(version, staged, workspace)
            # The sandbox cannot write bytecode, so each process would compile what it imports.
            options = ("-qq", "-x", _UNCOMPILED, "-s", str(staged), "-p", str(prefix), str(staged / "lib"))
            await self.commands.run([str(staged / "bin/python3"), "-I", "-S", "-m", "compileall", *options], workspace)
            staged.rename(prefix)
            await trio.to_thread.run_sync(record_size, workspace.path)
            await trio.to_thread.run_sync(record_files, workspace.path)
        return prefix / "bin/python3"

    async def _unpack(self, version: str, directory: Path, workspace: Workspace) -> None:
        archive = workspace.path / "python.tar.gz"
        await self._download_with_retries(version, archive, workspace)
        if await trio.to_thread.run_sync(_hash_content, archive) != self.builds[version].sha256:
            raise PythonUnavailable("the download from the root was altered or damaged")
        command = [sys.executable, "-I", "-S", "-m", "tarfile", "--extract", str(archive), str(directory)]
        exit_code, output = await self.commands.run(command, workspace)
        if exit_code:
            cause = output.rpartition("\n")[2].partition(": '")[0]  # without the owner's paths
            raise build_error(f"the worker cannot unpack Python {version}: {cause}")
        archive.unlink()

    async def _download_with_retries(self, version: str, archive: Path, workspace: Workspace) -> None:
        for attempt in range(_ATTEMPTS):
            if attempt:
                await trio.sleep(_PAUSE_S)
            try:
                await self._download(self.builds[version], archive, workspace)
            except ApiError as exc:
                if exc.code in _FINAL_REFUSALS:
                    raise PythonUnavailable(str(exc)) from exc
                cause = str(exc)
            except ApiUnreachable as exc:
                cause = exc.reason
            except OSError as exc:
                raise build_error(f"the worker cannot store Python {version}: {exc.strerror}") from exc
            else:
                return
        raise build_error(f"the worker cannot download Python {version} from the root: {cause}")

    async def _download(self, build: Build, archive: Path, workspace: Workspace) -> None:
        measured_bytes = 0

        async def receive(chunk: bytes) -> None:
            nonlocal measured_bytes
            file.write(chunk)
            await self.commands.count_download(len(chunk))
            if file.tell() - measured_bytes >= _MEASURE_STEP_BYTES:
                measured_bytes = file.tell()
                await workspace.measure()

        with archive.open("wb") as file:
            await self.api.download(f"/install/python/{build.sha256}", receive, timeout_s=_ROOT_TIMEOUT_S)


def _hash_content(archive: Path) -> str | None:
    """Return the digest of a compressed file's content, or None if it is invalid."""
    try:
        with gzip.open(archive) as content:
            return hashlib.file_digest(content, "sha256").hexdigest()
    except (EOFError, gzip.BadGzipFile, zlib.error):
        return None
