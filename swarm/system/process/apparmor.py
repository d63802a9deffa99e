"""Advice for systems whose AppArmor restricts user namespaces, as in Ubuntu 24.04 and later."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path
from typing import Final

_SETTING: Final = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")
_PROFILES: Final = Path("/etc/apparmor.d")
#: The start of a profile for the system's bubblewrap, for Python and ``grep -E``. Ubuntu 25.04 and later have
#: ``profile bwrap /usr/bin/bwrap flags=(…) {``. An indented ``/usr/bin/bwrap ix,`` is a rule of another program.
PROFILE_PATTERN: Final = r"^([^#]*profile +[^ ]+ +|profile +)?/usr/bin/bwrap( |$)"
#: The profile covers only the system's bubblewrap. It is unconfined, because the overlay needs to mount.
REMEDY: Final = """\
AppArmor restricts user namespaces; to allow them for bubblewrap, run:
  sudo apt install bubblewrap
  echo 'abi <abi/4.0>, profile bwrap /usr/bin/bwrap
    flags=(unconfined) { userns, }' | sudo tee /etc/apparmor.d/bwrap
  sudo apparmor_parser -r /etc/apparmor.d/bwrap
/usr/bin/bwrap must be the first bwrap on PATH
this lets every user create user namespaces through bwrap, with all
capabilities inside them, which exposes more of the kernel to attack"""
#: A second profile would replace the existing one for every program that uses bubblewrap.
PROFILE_REMEDY: Final = """\
AppArmor restricts user namespaces, but /etc/apparmor.d already has a
profile for /usr/bin/bwrap, so do not add another; check that:
  bubblewrap is installed (sudo apt install bubblewrap)
  /usr/bin/bwrap is the first bwrap on PATH
  the profile is loaded (sudo aa-status), and has the rule 'userns,'"""


def choose_remedy(profiles: Path = _PROFILES) -> str:
    """Return the commands that add a profile for bubblewrap, or other advice if there is one."""
    for file in profiles.glob("*"):
        with contextlib.suppress(OSError):  # a directory, or a file that only root can read
            if any(re.match(PROFILE_PATTERN, line) for line in file.read_text(errors="replace").splitlines()):
                return PROFILE_REMEDY
    return REMEDY


def is_restrictive(setting: Path = _SETTING) -> bool:
    """Return whether only programs with an AppArmor profile may use user namespaces."""
    try:
        return setting.read_text().strip() == "1"
    except OSError:
        return False
