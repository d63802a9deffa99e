"""Advice for systems whose AppArmor restricts user namespaces, as in Ubuntu 24.04 and later."""

from __future__ import annotations

from pathlib import Path
from typing import Final

_SETTING: Final = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
#: The profile covers only the system's bubblewrap. It is unconfined, because the overlay needs to mount.
REMEDY: Final = """\
AppArmor restricts user namespaces; to allow them for bubblewrap, run:
  sudo apt install bubblewrap
  echo 'abi <abi/4.0>, profile bwrap /usr/bin/bwrap
    flags=(unconfined) { userns, }' | sudo tee /etc/apparmor.d/bwrap
  sudo apparmor_parser -r /etc/apparmor.d/bwrap
/usr/bin/bwrap must be the first bwrap on PATH"""


def is_restrictive(setting: Path = _SETTING) -> bool:
    """Return whether only programs with an AppArmor profile may use user namespaces."""
    try:
        return setting.read_text().strip() == "1"
    except OSError:
        return False
