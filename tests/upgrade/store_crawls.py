"""Record a user's home directory with a finished crawl, a paused crawl and a schedule.

    PYTHONPATH=CHECKOUT python store_crawls.py HOME [LEDGER]

``scripts/dev/old_data`` runs this with an older release's code. Without LEDGER, the crawls run in the local swarm.
``HOME/responses.json`` holds that release's API responses. The tests import the site and the command from here.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

import httpx

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.82", 18082)
SITE: Final = "http://{}:{}".format(*ADDRESS)
COOKIE: Final = "session=alice"
FIELDS: Final = ("-e", "title=h1::text", "--cookie", COOKIE)
PAUSED_CRAWL: Final = ("crawl", f"{SITE}/", *FIELDS, "--exclude", "/reviews/*", "--name", "paused")
LOCAL_OPTIONS: Final = ("--rate", "0", "--allow-private", "on")
ROOT_OPTIONS: Final = ("--host-rate", "0", "--allow-private", "on", "--p2p", "off")
ROOT_DATA: Final = "data/task-swarm/local/root"
BEFORE_PAUSE: Final = ("assam", "ceylon", "darjeeling")
AFTER_PAUSE: Final = ("matcha", "oolong", "sencha")
LINKS: Final = {
    "/": [*(f"/tea/{name}" for name in BEFORE_PAUSE), "/reviews/1", "/logo.png", "/missing", "/more"],
    "/more": [*(f"/tea/{name}" for name in BEFORE_PAUSE + AFTER_PAUSE), "/reviews/2", "/"],
}
#: Ledger time never runs backwards. Data recorded in the far future opens at the moment of the pause on any date.
FUTURE_CLOCK: Final = """
import sys, time
time.time = lambda now=time.time: now() + 100 * 365 * 86_400
if "--ledger" in sys.orig_argv:
    from rendezvous.ledger import ledger
    ledger.database_time = lambda engine: time.time()
"""


class Shop(ThreadingHTTPServer):
    """A site that requires a cookie. With ``stall``, its second list page never responds."""

    def __init__(self, *, stall: bool = False) -> None:
        super().__init__(ADDRESS, _Handler)
        self.stall = stall
        self.requests: list[str] = []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: Shop

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        if self.server.stall and self.path == "/more":
            self.rfile.read()
            return
        body = "".join(f'<a href="{link}">{link}</a>' for link in LINKS.get(self.path, ()))
        if self.path.startswith("/tea/"):
            body = f"<h1>{self.path.removeprefix('/tea/')}</h1>"
        self.send_response(200 if body and self.headers["Cookie"] == COOKIE else 404)
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


def home_environment(home: Path) -> dict[str, str]:
    """Return the variables that keep all of a user's files in ``home``."""
    return {f"XDG_{name}_HOME": str(home / name.lower()) for name in ("CONFIG", "DATA", "STATE")}


@contextmanager
def _start(*command: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)


def _wait_for(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


@contextmanager
def _start_root(home: Path, ledger: str | None) -> Iterator[httpx.Client]:
    ready_file = home / "ready.json"
    options = ["--data", str(home / ROOT_DATA), "--ready-file", str(ready_file), "--bind", "127.0.0.1:0"]
    with _start("swarm-root", "run", *options, *ROOT_OPTIONS, *(["--ledger", ledger] if ledger else [])):
        _wait_for(ready_file.exists)
        ready = json.loads(ready_file.read_text())
        ready_file.unlink()
        key = Path(ready["operator_key_file"]).read_text().strip()
        with httpx.Client(base_url=ready["door"], headers={"Authorization": f"Bearer {key}"}) as api:
            yield api


def _run_crawls(home: Path, *options: str) -> None:
    def is_spooled() -> bool:
        spooled = b"".join(file.read_bytes() for file in home.glob("state/swarm/outputs/*"))
        return all(name.encode() in spooled for name in BEFORE_PAUSE)

    finished = ("crawl", f"{SITE}/", *FIELDS, "--exclude", "/more", "--name", "finished")
    subprocess.run(["swarm", *finished, *options], check=True)
    with _start("swarm", *PAUSED_CRAWL, *options, "-o", str(home / "tea.csv")):
        _wait_for(is_spooled)


def _record_responses(api: httpx.Client) -> dict[str, object]:
    paths = ["/v1/jobs", "/v1/tasks", "/v1/schedules", "/v1/rules"]
    for job in api.get("/v1/jobs").json()["data"]["items"]:
        paths += [f"/v1/jobs/{job['id']}{part}" for part in ("", "/results", "/fields")]
    paths += [f"/v1/tasks/{task['id']}/events" for task in api.get("/v1/tasks").json()["data"]["items"]]
    return {path: api.get(path).raise_for_status().json()["data"] for path in paths}


def record(home: Path, ledger: str | None = None) -> None:
    """Run the commands, then delete the files that describe this machine."""
    with tempfile.TemporaryDirectory() as clock, Shop(stall=True):
        Path(clock, "sitecustomize.py").write_text(FUTURE_CLOCK)
        os.environ["PYTHONPATH"] += os.pathsep + clock
        os.environ["PATH"] = str(Path(sys.executable).parent) + os.pathsep + os.environ["PATH"]
        os.environ.update(home_environment(home))
        home.mkdir()
        if ledger is None:
            _run_crawls(home, *LOCAL_OPTIONS)
        with _start_root(home, ledger) as api:
            if ledger is not None:
                with _start("swarm-worker", str(api.base_url), "--allow-private", "on", "--p2p", "off"):
                    _run_crawls(home)
            subprocess.run(["swarm", "schedule", "add", "tea", "@yearly", *PAUSED_CRAWL], check=True)
            (home / "responses.json").write_text(json.dumps(_record_responses(api)))
    for pattern in ("*.log", "profile.json", "ready.json"):
        for file in list(home.rglob(pattern)):
            file.unlink()


if __name__ == "__main__":
    record(Path(sys.argv[1]), *sys.argv[2:])
