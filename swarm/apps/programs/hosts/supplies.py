"""What the preparations of a hub's hosts share."""

from __future__ import annotations

import asyncio
import collections
import functools
import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarm.apps.programs.hosts import sameness
from swarm.apps.programs.hosts.client import get_own_installation
from swarm.apps.programs.hosts.shell import HostError
from swarm.system.downloads.errors import DownloadError
from swarm.system.platform.files import read_umask

if TYPE_CHECKING:
    from swarm.apps.programs.hosts.archives import Archive


class Supplies:
    """What a hub's hosts are compared with, and what they get.

    Attributes:
        paths: The paths that a host must share to run calls in place, and whether calls write to each.
        script_directory: The directory from which the program imports its own modules.
    """

    def __init__(self, python: str, read: Sequence[str], files: Sequence[str], script_directory: str) -> None:
        self.script_directory: Final = script_directory
        self.paths: Final = {**dict.fromkeys(read, False), **dict.fromkeys([os.getcwd(), *files], True)}
        self.umask: Final = read_umask()
        self.installation: Final = get_own_installation()
        self.program: Final = asyncio.create_task(sameness.describe_environment(sameness.build_description(python)))
        #: One host at a time fills each cache, and each archive is built once.
        self.locks: Final[dict[str, asyncio.Lock]] = collections.defaultdict(asyncio.Lock)

    @functools.cached_property
    def project(self) -> asyncio.Task[sameness.Environment]:
        """This project's own environment, which matters only to hosts that work in place."""
        return asyncio.create_task(sameness.describe_environment(sameness.build_description(self.installation)))

    async def build(self, archive: Archive) -> Path:
        async with self.locks[archive.name]:
            try:
                return await asyncio.to_thread(archive.build)
            except DownloadError as exc:
                raise HostError(str(exc)) from None
            except OSError as exc:
                raise HostError(f"this machine cannot prepare {archive.title}: {exc}") from None
