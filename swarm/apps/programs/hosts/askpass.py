"""The program that ``ssh`` runs for each prompt. Hosts connect in parallel, so it gives them the terminal in turn."""

from __future__ import annotations

import contextlib
import fcntl
import getpass
import os
import signal
import sys
from pathlib import Path
from typing import Final

NO_TERMINAL: Final = "ssh has a question, but the program is not in a terminal's foreground"
#: It names the file that is created when ssh gets a password. A jump host's stderr may be discarded.
MARKER_VARIABLE: Final = "SWARM_ASKPASS_MARKER"
#: The answers to these prompts only unlock a key, so no server counts them.
_KEY_PROMPTS: Final = ("Enter passphrase for ", "Enter PIN for ")


def is_in_foreground(group: int) -> bool:
    """Return whether a process group can read from this process's terminal."""
    with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
        return os.tcgetpgrp(terminal.fileno()) == group
    return False


def main() -> None:
    """Print the user's answer. The arguments are the file that is locked during a prompt, and the prompt."""
    path, prompt = sys.argv[1:3]
    ssh = os.getppid()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # getpass then turns the echo on again
    signal.signal(signal.SIGTSTP, signal.SIG_DFL)  # after Ctrl-Z, it must not read the shell's input
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    try:
        _ask(path, prompt)
    except (OSError, EOFError, SystemExit):
        if os.environ.get("SSH_ASKPASS_PROMPT") != "none" and os.getppid() == ssh:
            question = prompt.strip().partition("\n")[0]
            sys.stderr.write(f"{NO_TERMINAL}:\n{question}\n")
            os.kill(ssh, signal.SIGTERM)  # it would send an empty password, which counts as a wrong one
        sys.exit(1)


def _ask(path: str, prompt: str) -> None:
    with open(path, "r+", encoding="ascii") as lock, open("/dev/tty", "r+b", buffering=0) as terminal:
        fcntl.flock(lock, fcntl.LOCK_EX)
        has_program_ended = not os.path.exists(path)
        if has_program_ended or not is_in_foreground(os.getpgrp()):
            sys.exit(1)
        lock.write(f"{os.getpid():<20}")
        lock.flush()
        kind = os.environ.get("SSH_ASKPASS_PROMPT")
        if kind == "none":  # such as a request to touch a security key
            terminal.write(os.fsencode(f"{prompt}\n"))
        elif kind == "confirm" or "(yes/no" in prompt:
            terminal.write(os.fsencode(prompt))
            sys.stdout.buffer.write(terminal.readline())
        else:
            answer = getpass.getpass(prompt)
            if MARKER_VARIABLE in os.environ and not prompt.startswith(_KEY_PROMPTS):
                Path(os.environ[MARKER_VARIABLE]).touch()
            sys.stdout.write(f"{answer}\n")
