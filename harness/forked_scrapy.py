"""A fork server for spiders, because importing Scrapy takes longer than a test's crawl.

A small script stands in for the interpreter of ``swarm runspider --python``. It passes its files to a fork, and exits
with that fork's code. Spiders run one at a time and get no signals, so tests that stop one use a real interpreter.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import runpy
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from harness.tied import make_run_directory, tied

#: Its arguments are the runner's path, the descriptor of the bridge's socket, and Scrapy's command line.
_INTERPRETER: Final = """#!{python} -IS
import json, os, socket, sys
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect({address!r})
request = json.dumps([sys.argv[1], sys.argv[3:], os.getcwd(), dict(os.environ)])
socket.send_fds(server, [request.encode()], [1, 2, int(sys.argv[2])])
sys.exit(int(server.recv(32)))
"""
#: The settings that list the classes which every crawl loads.
_COMPONENTS: Final = ("DOWNLOADER_MIDDLEWARES_BASE", "EXTENSIONS_BASE", "SPIDER_MIDDLEWARES_BASE")
_MESSAGE_BYTES: Final = 1024**2


@contextlib.contextmanager
def running_scrapy_server() -> Iterator[str]:
    """Start the server, and yield the value for ``--python``."""
    directory = make_run_directory("scrapy")
    address = str(directory / "socket")
    interpreter = directory / "python"
    interpreter.write_text(_INTERPRETER.format(python=Path(sys.executable).resolve(), address=address))
    interpreter.chmod(0o755)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        command = tied([sys.executable, "-m", __name__])
        server = subprocess.Popen(command, stdin=listener.fileno(), cwd=Path(__file__).parents[1])
    try:
        yield str(interpreter)
    finally:
        server.kill()
        server.wait()
        shutil.rmtree(directory)


def _serve(listener: socket.socket) -> tuple[bytes, list[int]]:
    """Answer each request with an exit code. Only the forks return, with their request and its files."""
    while True:
        with listener.accept()[0] as connection:
            request, files, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 3)
            if os.fork() == 0:
                return request, files
            for file in files:
                os.close(file)
            code = os.waitstatus_to_exitcode(os.wait()[1])
            with contextlib.suppress(BrokenPipeError):  # the command has killed the script
                connection.send(b"%d" % code)


def main() -> None:
    """Run the server and, in each fork, a spider."""
    from scrapy.settings import default_settings

    importlib.import_module("scrapy.cmdline")
    for setting in _COMPONENTS:
        for name in getattr(default_settings, setting):
            importlib.import_module(name.rpartition(".")[0])
    assert "twisted.internet.reactor" not in sys.modules, "the forks would share one reactor"
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as listener:
        request, (out, err, bridge) = _serve(listener)
    runner, arguments, directory, variables = json.loads(request)
    for stream, file in enumerate((os.open(os.devnull, os.O_RDONLY), out, err)):
        os.dup2(file, stream)
        os.close(file)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = [runner, str(bridge), *arguments]
    runpy.run_path(runner, run_name="__main__")


if __name__ == "__main__":
    main()
