"""Finding an installed Chromium or Chrome."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import Final

from swarm.errors import ConfigurationError

#: In order of preference. The headless shell needs half the CPU time of a full browser.
_PROGRAMS: Final = (
    "chromium-headless-shell",
    "chrome-headless-shell",
    "chromium",
    "chromium-browser",
    "google-chrome",
    "google-chrome-stable",
    "/Applications/Chromium.app/Contents/MacOS/Chromium",
    "/Applications/Google Chrome.app/Contents/MacOS/Google Chrome",
)


def find_browser(path: str | os.PathLike[str] | None = None) -> Path:
    """Return the browser with the given path or name, or by default the best one that is installed.

    Raises:
        ConfigurationError: There is no such program. The hint has the command that installs one.
    """
    for name in (path,) if path else _PROGRAMS:
        if found := shutil.which(os.path.expanduser(name)):
            return Path(found).absolute()
    problem = f"the browser {path} is not an executable file" if path else "rendering needs Chromium or Chrome"
    raise ConfigurationError(problem, hint=f"install a browser with: {_get_install_command()}")


def _get_install_command() -> str:
    if sys.platform == "darwin":
        return "brew install --cask google-chrome"
    for installer, command in (("dnf", "dnf install"), ("pacman", "pacman -S"), ("apk", "apk add")):
        if shutil.which(installer):
            return f"sudo {command} chromium"
    return "sudo apt-get install chromium-headless-shell (on Ubuntu: sudo snap install chromium)"
