"""What selectors find on a page, before a crawl begins: ``swarm try`` in a process of its own.

So the robots rules, the guard and the limits are a worker's, and a page that is hard to parse holds up no turn.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import attrs
import orjson

from swarm.model import Refusal, RefusalCode
from swarm.urls.canonical import canonical

__all__ = ["Preview", "Previews"]

#: So many at once; who asks for one more waits.
AT_ONCE: Final = 2
#: A page that takes longer is given up, seconds.
TIMEOUT_S: Final = 60.0
#: What is read of rows and of remarks, bytes.
MOST_BYTES: Final = 4 * 1024 * 1024
#: -P keeps the current directory off ``sys.path``.
COMMAND: Final = (sys.executable, "-P", "-c", "from swarm.cli.swarm import main; main()", "try", "--format=jsonl")


@attrs.frozen(kw_only=True)
class Preview:
    """What was found.

    Args:
        rows: as results would have them.
        remarks: what is wrong with the page or the selectors, and what may help.
    """

    rows: tuple[Mapping[str, Any], ...]
    remarks: tuple[str, ...]


class Previews:
    """Makes previews, few at a time.

    Args:
        allow_private: whether pages on this machine and its networks may be had.
        contact: where a site's owner can reach the operator.
        site_ca_file: a PEM file of additional CA certificates to trust for sites.
    """

    def __init__(
        self, *, allow_private: bool = False, contact: str | None = None, site_ca_file: Path | None = None
    ) -> None:
        self._given: Final = (
            f"--allow-private={'on' if allow_private else 'off'}",
            *([f"--contact={contact}"] if contact else []),
            *([f"--site-ca-file={site_ca_file}"] if site_ca_file else []),
        )
        self._room: Final = asyncio.Semaphore(AT_ONCE)

    async def make(self, url: str, *, fields: Mapping[str, str], each: str | None = None) -> Preview | Refusal:
        """Fetch a page and parse it.

        Args:
            url: of the page.
            fields: selectors by name; none gives an overview of the page.
            each: one row for each element that it finds.

        Raises:
            MalformedInput: it isn't a URL.
        """
        asked = [f"--extract={name}={selector}" for name, selector in fields.items()]
        asked += [f"--each={each}"] if each else []
        command = (*COMMAND, *self._given, *asked, "--", canonical(url))
        async with self._room:
            process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                env={name: value for name, value in os.environ.items() if not name.startswith("SWARM_")},
                start_new_session=True,
            )
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    rows, remarks = await asyncio.gather(_read(process.stdout), _read(process.stderr))
                    await process.wait()
            except TimeoutError:
                return Refusal(RefusalCode.BAD_REQUEST, f"{url} took longer than {TIMEOUT_S:.0f} s; try another page")
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # and its parser; both are gone where all went well
        return Preview(
            rows=tuple(orjson.loads(line) for line in rows.splitlines()),
            remarks=tuple(remarks.decode(errors="replace").splitlines()),
        )


async def _read(stream: asyncio.StreamReader | None) -> bytes:
    """What a process writes: the whole lines of the first ``MOST_BYTES``; the rest is read away."""
    found = bytearray()
    while stream is not None and (part := await stream.read(64 * 1024)):
        found += part[: MOST_BYTES - len(found)]
    return bytes(found) if len(found) < MOST_BYTES else bytes(found[: found.rfind(b"\n") + 1])
