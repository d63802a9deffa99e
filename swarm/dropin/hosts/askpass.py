"""The program that ``ssh`` runs for each prompt. Hosts connect in parallel, so it gives them the terminal in turn."""

from __future__ import annotations

import fcntl
import getpass
import os
import signal
import sys

__all__: list[str] = []


def main() -> None:
    """Print the user's answer. The arguments are the file that is locked during a prompt, and the prompt."""
    path, prompt = sys.argv[1:3]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # getpass then turns the echo on again
    with open(path, "r+", encoding="ascii") as lock, open("/dev/tty", "r+b", buffering=0) as terminal:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not os.path.exists(path):  # the program has ended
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
            sys.stdout.write(f"{getpass.getpass(prompt)}\n")
