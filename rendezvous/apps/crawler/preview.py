"""Selector previews, which run ``swarm try`` in a subprocess.

The subprocess applies the same robots.txt rules, SSRF guard and limits as a worker, and a page that is slow to parse
cannot block the event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import attrs
import orjson

from swarm.model import Refusal, RefusalCode
from swarm.system.net.urls import canonical

MAX_CONCURRENT_PREVIEWS: Final = 2
TIMEOUT_S: Final = 60.0
#: Size limit for each of the subprocess's output streams.
MAX_OUTPUT_BYTES: Final = 4 * 1024 * 1024
#: -P keeps the current directory off ``sys.path``.
COMMAND: Final = (sys.executable, "-P", "-c", "from swarm.cli.swarm import main; main()", "try", "--format=jsonl")
#: A suggestion by ``swarm try``: the text before its option, and the shell-quoted selector.
_SUGGESTION: Final = re.compile(
    r"""^(  a similar selector matches .*: )(?:-e [^\s=]+=|--each )((?:[^\s'"\\]|'[^']*'|"'")+)$"""
)
#: The report of ``swarm try --example``. Its second line has the options that were learned.
_LEARNED: Final = re.compile(r"^learned from .*\n  (-.*)$", re.MULTILINE)


@attrs.frozen(kw_only=True)
class Preview:
    """The result of a preview.

    Args:
        rows: The rows that a crawl would extract.
        remarks: Warnings and hints about the page or the selectors.
        learned_fields: The selectors that were learned from examples, by field name.
        learned_each: The row selector that goes with them, if any.
    """

    rows: tuple[Mapping[str, Any], ...]
    remarks: tuple[str, ...]
    learned_fields: Mapping[str, str] = attrs.field(factory=dict)
    learned_each: str = ""


class Previews:
    """A preview runner with limited concurrency.

    Args:
        allow_private: Whether to allow loopback and private addresses.
        contact: The operator's contact details for site owners.
        site_ca_file: A PEM file of additional CA certificates to trust for sites.
        allow_unresolved: Whether to leave names that do not resolve on this machine to its proxy.
    """

    def __init__(
        self,
        *,
        allow_private: bool = False,
        contact: str | None = None,
        site_ca_file: Path | None = None,
        allow_unresolved: bool = False,
    ) -> None:
        self._options: Final = (
            f"--allow-private={'on' if allow_private else 'off'}",
            *(["--allow-unresolved=on"] if allow_unresolved else []),
            *([f"--contact={contact}"] if contact else []),
            *([f"--site-ca-file={site_ca_file}"] if site_ca_file else []),
        )
        self._semaphore: Final = asyncio.Semaphore(MAX_CONCURRENT_PREVIEWS)

    async def make(
        self,
        url: str,
        *,
        fields: Mapping[str, str],
        each: str | None = None,
        examples: Mapping[str, str] | None = None,
        require: Sequence[str] = (),
    ) -> Preview | Refusal:
        """Fetch a page and extract its rows.

        Args:
            url: The page's URL.
            fields: Selectors by field name. If empty, the result is an overview of the page.
            each: A selector that produces one row per match.
            examples: Values on the page by field name, from which further selectors are learned.
            require: The fields without which the page has no rows.

        Raises:
            MalformedInput: The URL is invalid.
        """
        selector_args = [f"--extract={name}={selector}" for name, selector in fields.items()]
        selector_args += [f"--each={each}"] if each else []
        selector_args += [f"--example={name}={value}" for name, value in (examples or {}).items()]
        selector_args += [f"--require={name}" for name in require]
        command = (*COMMAND, *self._options, *selector_args, "--", canonical(url))
        async with self._semaphore:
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
                    os.killpg(process.pid, signal.SIGKILL)  # includes the parser; normally both have exited
        report = remarks.decode(errors="replace")
        words = shlex.split(match[1]) if examples and (match := _LEARNED.search(report)) else []
        learned = list(zip(words[::2], words[1::2], strict=True))
        return Preview(
            rows=tuple(orjson.loads(line) for line in rows.splitlines()),
            remarks=tuple(map(_strip_option, report.splitlines())),
            learned_fields=dict(value.split("=", 1) for flag, value in learned if flag == "-e"),
            learned_each=dict(learned).get("--each", ""),
        )


def _strip_option(remark: str) -> str:
    """Rewrite a suggested command-line option as the selector to type into the form."""
    return _SUGGESTION.sub(lambda match: match[1] + "".join(shlex.split(match[2])), remark)


async def _read(stream: asyncio.StreamReader | None) -> bytes:
    """Drain a stream and return the complete lines within its first ``MAX_OUTPUT_BYTES``."""
    output = bytearray()
    while stream is not None and (chunk := await stream.read(64 * 1024)):
        output += chunk[: MAX_OUTPUT_BYTES - len(output)]
    return bytes(output) if len(output) < MAX_OUTPUT_BYTES else bytes(output[: output.rfind(b"\n") + 1])
