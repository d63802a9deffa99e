"""Released functions that the project no longer uses. The aliases provide them under their original paths."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from swarm.cli.options.sources import InputOptions, open_urls

if TYPE_CHECKING:
    import trio

    from swarm.api.client import ApiClient
    from swarm.model import Cid
    from swarm.peer.addresses import Multiaddr
    from swarm.worker.outbox.upload import Uploads
    from swarm.worker.results import Result

__all__: list[str] = []


def read_urls(sources: Iterable[str]) -> Iterator[str]:
    """Yield the distinct canonical URLs of command-line arguments and files, in order."""
    with open_urls(list(sources), InputOptions(columns="none")) as urls:
        yield from (url for url, _ in urls)


async def upload(results: trio.MemoryReceiveChannel[Result], uploads: Uploads) -> None:
    """Queue results for upload until the channel closes."""
    async with results:
        async for result in results:
            await uploads.take(result)


async def send_blocks(api: ApiClient, read: Callable[[], Sequence[tuple[Cid, bytes]]], *, size_bytes: int) -> bool:
    """Send uncompressed blocks over the session, unless results go to a separate IPFS API."""
    from swarm.worker.outbox.ipfs_address import ipfs_address

    _, is_root = ipfs_address(api.settings, api.url)
    return is_root and await api.send_blocks(read, size_bytes=size_bytes)


def is_behind_nat(listen: Iterable[Multiaddr], roots: Iterable[str]) -> bool:
    """Guess whether a peer is unreachable, because a root has a public address and it has none."""
    from swarm.peer.addresses import list_public_ips

    return bool(list_public_ips(roots)) and not list_public_ips(listen)


class Interval:
    """The adaptive interval between discovery rounds. The discovery loop now has a fixed one."""

    def __init__(self, base_s: float) -> None:
        self.base_s = base_s
        self._idle_rounds = 0

    def round_done(self, *, met: int) -> None:
        """Record a round and the number of new peers that it found."""
        self._idle_rounds = 0 if met else self._idle_rounds + 1

    def lost(self) -> None:
        """Return to the base interval because a peer has disconnected."""
        self._idle_rounds = 0

    @property
    def is_thorough(self) -> bool:
        """True for every sixth idle round."""
        return self._idle_rounds % 6 == 0

    @property
    def wait_s(self) -> float:
        """The base interval, or at least a minute after 30 idle rounds."""
        return max(self.base_s, 60.0) if self._idle_rounds >= 30 else self.base_s
