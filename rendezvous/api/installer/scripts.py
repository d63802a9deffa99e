"""The installer's scripts, and the lines that run them. A script depends only on the root's software."""

from __future__ import annotations

import functools
import hashlib
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from rendezvous.api.installer.python import read_builds
from rendezvous.api.wheel import Wheel, load_wheel
from swarm import __version__
from swarm.installer.install import APP_CONTROL_ADVICE
from swarm.installer.line import (
    POWERSHELL_CURL_SETTINGS,
    SH_DOWNLOAD,
    VERSION_COMMENT,
    Shell,
    format_line,
    quote_for_powershell,
)
from swarm.protocol.signing import parse_join_link
from swarm.system.process import apparmor

#: What the scripts share with the lines and with the worker's messages.
_SHARED: Final = {
    "download": SH_DOWNLOAD,
    "apparmor-remedy": shlex.join(apparmor.REMEDY.splitlines()),
    "apparmor-profile-pattern": shlex.quote(apparmor.PROFILE_PATTERN),
    "apparmor-profile-remedy": shlex.join(apparmor.PROFILE_REMEDY.splitlines()),
    "curl-settings": POWERSHELL_CURL_SETTINGS,
    "app-control-advice": quote_for_powershell(" ".join(APP_CONTROL_ADVICE)),
}


@functools.cache
def load_script(kind: Shell) -> bytes:
    """Return a script with its digests filled in. The first call builds the wheel."""
    return render_script(kind, load_wheel(), {platform: build.sha256 for platform, build in read_builds().items()})


def render_script(kind: Shell, wheel: Wheel, python_digests: Mapping[str, str]) -> bytes:
    values = {"wheel": wheel.name, "wheel-sha256": wheel.sha256, **python_digests, **_SHARED}
    template = f"{VERSION_COMMENT}{__version__}\n" + Path(__file__).with_name(f"install.{kind}").read_text()
    # A shell drops the final newline of what it downloads, and PowerShell decodes it with the console's encoding.
    return re.sub(r"\{\{([\w-]+)\}\}", lambda match: values[match[1]], template).rstrip().encode("ascii")


def build_line(kind: Shell, url: str, link: str) -> str:
    return format_line(kind, hashlib.sha256(load_script(kind)).hexdigest(), url, link)


def describe_lines(link: str) -> list[str]:
    """Return the paragraphs that show the lines in a terminal."""
    url = parse_join_link(link).url
    return [f"To install and start a worker on {kind.systems}, run:\n  {build_line(kind, url, link)}" for kind in Shell]
