"""The start of the broker and the program. The program takes over this process, and so its signals and exit code."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import socket
import tempfile
import time
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NoReturn

import psutil

from swarm.api.profile import has_login, uses_saved_login
from swarm.dropin.launcher.runtime import find_python, prepare_runtime
from swarm.dropin.options import parse_options
from swarm.dropin.resuming.journal import read_hash_seed

__all__: list[str] = []


def launch_program(
    arguments: Sequence[str], options: Mapping[str, Any], *, is_local: bool, is_dry_run: bool = False
) -> NoReturn:
    """Run ``python`` with some arguments. ``options`` are keyword arguments for all of its pools."""
    started_at = time.monotonic()
    parsed = parse_options(**options)
    options = {**options, "files": parsed.files, "read": parsed.read}  # the program may change its directory
    python = find_python()
    python_path = os.environ.get("PYTHONPATH", "")
    launch: dict[str, Any] = {"runtime": str(prepare_runtime(python)), "python_path": python_path, "options": options}
    launch["started_at"] = started_at
    launch["login"] = {
        "is_local": is_local or not has_login(os.environ),
        "has_saved_login": uses_saved_login(os.environ),
    }
    if not is_dry_run:
        launch["address"] = _start_broker(is_local=is_local, budget_wei=parsed.job.budget_wei)
    variables = dict(os.environ, SWARM_LAUNCH=json.dumps(launch))
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, (str(Path(__file__).with_name("startup")), python_path)))
    if not variables.get("PYTHONHASHSEED", "").isdecimal():  # workers can only be given a seed that is known
        seed = read_hash_seed(os.getcwd(), arguments) if parsed.resumes else None
        variables["PYTHONHASHSEED"] = str(secrets.randbelow(2**32 - 1) + 1 if seed is None else seed)
    os.execve(python, [python, *arguments], variables)  # noqa: S606 -- the user's own command


def _start_broker(*, is_local: bool, budget_wei: int | None) -> str:
    """Start the broker, and return its address. It is a grandchild, because the program may wait for its children."""
    program = psutil.Process()
    directory = tempfile.mkdtemp(prefix="swarm-python-", dir="/tmp")  # TMPDIR may be too long for a socket
    address = os.path.join(directory, "broker")
    with socket.create_server(address, family=socket.AF_UNIX) as listener:
        if child := os.fork():
            os.waitpid(child, 0)
            return address
        os.setsid()
        if os.fork():
            os._exit(0)
        try:
            for descriptor in (0, 1):
                os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            from swarm.dropin.launcher.broker import Broker  # the program starts meanwhile

            Broker(is_local=is_local, budget_wei=budget_wei).run(listener, program)
        except Exception:  # noqa: BLE001 -- this process must not return to the command
            traceback.print_exc()
        finally:
            shutil.rmtree(directory, ignore_errors=True)
            os._exit(0)
