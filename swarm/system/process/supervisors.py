"""The choice of this system's service manager."""

from __future__ import annotations

import os
import sys

from swarm.system.process.services import Launchd, Supervisor, Systemd


def choose_supervisor(name: str) -> Supervisor:
    if sys.platform == "win32":
        from swarm.system.process.logon import Logon

        return Logon(name)
    return Launchd(name) if sys.platform == "darwin" else Systemd(name, os.environ)
