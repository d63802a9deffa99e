"""Commands that prepare a lab's machines, and run workers as their owner."""

from __future__ import annotations

import pwd
import subprocess
from pathlib import Path

#: The unprivileged user that runs workers.
OWNER = "nobody"
TIMEOUT_S = 900


def run(*argv: object, cwd: Path | None = None, check: bool = True) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([*map(str, argv)], cwd=cwd, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert not (check and done.returncode), done.stderr
    return done


def build_user_prefix(user: str) -> list[str]:
    """Return the start of a command line that runs a program as another user."""
    account = pwd.getpwnam(user)
    # Changing the user clears the signal that ends a process together with this one.
    return ["setpriv", f"--reuid={account.pw_uid}", f"--regid={account.pw_gid}", "--clear-groups", "--pdeathsig=KILL"]
