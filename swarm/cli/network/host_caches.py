"""The shell scripts with which ``swarm hosts`` measures and deletes a host's cache. They need no Python there."""

from __future__ import annotations

import asyncio
import os
import re
from typing import Final

from swarm.apps.programs.hosts.commands import build_commands
from swarm.apps.programs.hosts.link import LinkLost
from swarm.apps.programs.hosts.places import Place
from swarm.apps.programs.hosts.setup import HOME_CACHE
from swarm.apps.programs.hosts.shell import HostError, Shell

#: This leaves time to enter a password, but one host that is down does not hold up a list for minutes.
_LISTING_LOGIN_S: Final = 20.0
#: It makes the cache's directories the shell's arguments. Another user may have created one in a temporary directory.
_FIND: Final = f"""set --
if [ -d {HOME_CACHE} ]; then set -- {HOME_CACHE}; fi
for disk in "${{TMPDIR:-/tmp}}" /var/tmp /tmp; do
    for purpose in hosts workers downloads; do
        one=$disk/task-swarm-$purpose-$(id -u)
        if [ -O "$one" ] && [ ! -L "$one" ]; then set -- "$@" "$one"; fi
    done
done"""
_MEASURE: Final = 'for one; do du -skH "$one" 2>/dev/null; done; true'
#: A program that has just ended releases its workers' locks within seconds. Workers make their inputs read-only.
_DELETE: Final = """(for one; do
    if [ -L "$one" ]; then echo "$one is a link, so delete its target yourself"; exit 1; fi
    for lock in "$one"/*/held "$one"/workers/*/held; do
        [ -f "$lock" ] || continue
        flock -w 5 -E 75 "$lock" true 2>/dev/null
        if [ $? = 75 ]; then echo "a running program is using it"; exit 1; fi
    done
done
chmod -R u+rwX "$@" 2>/dev/null
rm -rf "$@")"""


def measure_cache(place: Place) -> dict[str, int]:
    """Return the bytes in each directory of a host's cache, or raise ``HostError``."""
    return _parse_sizes(asyncio.run(_run_script(place, f"{_FIND}\n{_MEASURE}", _LISTING_LOGIN_S)))


def delete_cache(place: Place) -> int:
    """Delete a host's cache and return its bytes, or raise ``HostError``."""
    output = asyncio.run(_run_script(place, f"{_FIND}\n{_MEASURE}\n{_DELETE}", None))
    return sum(_parse_sizes(output).values())


def _parse_sizes(output: str) -> dict[str, int]:
    return {path: int(size) * 1024 for size, path in re.findall(r"^(\d{1,18})\t(.+)", output, re.MULTILINE)}


async def _run_script(place: Place, script: str, login_limit_s: float | None) -> str:
    shell = await Shell.start(build_commands(place, os.environ)[0], os.environ)
    try:
        await asyncio.wait_for(shell.wait_for_start(), login_limit_s)
        status, output = await shell.run(script)
    except (TimeoutError, LinkLost):
        raise HostError("it does not answer") from None
    except HostError as exc:
        raise HostError(str(exc) or next(reversed(shell.errors), "its command has ended")) from None
    finally:
        await shell.close()
        await shell.release()
    if status:
        raise HostError(output.rpartition("\n")[2])
    return output
