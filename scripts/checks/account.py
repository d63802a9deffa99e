"""The unprivileged user of the installation checks."""

from __future__ import annotations

import contextlib
import os
import pwd
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

TIMEOUT_S = 900
START_TIMEOUT_S = 120
#: The variables for package indexes, certificates and proxies.
INHERITED = re.compile(r"(PIP|UV|SSL_CERT)_|\w+_CA_(BUNDLE|CERTS)$|(?i:(npm_config_registry|(https?|no)_proxy)$)")


class Failed(Exception):
    pass


class Account:
    """An unprivileged user with a new home directory: ``nobody`` for root, and otherwise the current user."""

    def __init__(self, home: Path, cache: Path) -> None:
        user = pwd.getpwnam("nobody")
        #: The arguments of ``subprocess.Popen`` that change the user.
        self.ids = {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []} if os.getuid() == 0 else {}
        self.home, self.log = home, home / "commands.log"
        self.cache = cache
        self.env = {name: value for name, value in os.environ.items() if INHERITED.match(name)}
        self.env |= {"HOME": str(home), "XDG_CACHE_HOME": str(cache), "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}
        for directory in (home, cache):
            directory.mkdir(exist_ok=True)
            self.own(directory)

    def own(self, path: Path) -> None:
        if self.ids:
            os.lchown(path, self.ids["user"], self.ids["group"])

    def prepend_path(self, directory: Path) -> None:
        self.env["PATH"] = f"{directory}:{self.env['PATH']}"

    def run(self, *command: str | Path, cwd: Path | None = None) -> str:
        """Run a command and return its output, which is also logged."""
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": TIMEOUT_S, **self.ids}
        result = subprocess.run(command, cwd=cwd or self.home, env=self.env, check=False, **options)
        output = result.stderr + result.stdout
        with self.log.open("a") as log:
            log.write(f"$ {' '.join(map(str, command))}\n{output}")
        if result.returncode:
            raise Failed(f"{command[0]} exited with {result.returncode}:\n{output[-2000:]}")
        return output

    def run_shell(self, script: str) -> str:
        return self.run("bash", "-ec", script)

    @contextlib.contextmanager
    def start(self, *command: str | Path) -> Iterator[Path]:
        """Run a server, and yield the file that receives its output."""
        log = self.home / f"{Path(command[0]).name}.log"
        with log.open("w") as file:
            process = subprocess.Popen(command, cwd=self.home, env=self.env, stdout=file, stderr=file, **self.ids)
        try:
            yield log
        finally:
            process.terminate()
            process.wait(START_TIMEOUT_S)
