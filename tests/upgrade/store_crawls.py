"""Record a user's home directory with a finished crawl, a paused crawl and a schedule.

    PYTHONPATH=CHECKOUT:PROJECT python store_crawls.py HOME [--ledger URL] [--rpc URL] [--exports]

``scripts/dev/old_data`` runs this with an older release's code. Without --ledger, the crawls run in the local swarm.
--rpc names a Hardhat node and needs format 3: it adds a rendered job and paid jobs, and the paused crawl logs in.
--exports needs format 4 and --rpc: it adds a job archive, a Markdown folder and a transaction that is not mined.
``HOME/responses.json`` holds that release's API responses. The tests import the site and the commands from here.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

import httpx
import psycopg

from tests.upgrade.recorded_site import PageHandler, RecordedSite

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.82", 18082)
SITE: Final = "http://{}:{}".format(*ADDRESS)
COOKIE: Final = "session=alice"
FIELDS: Final = ("-e", "title=h1::text", "--cookie", COOKIE)
_CRAWL: Final = ("crawl", f"{SITE}/", "-e", "title=h1::text", "--exclude", "/reviews/*", "--name", "paused")
PAUSED_CRAWL: Final = (*_CRAWL, "--cookie", COOKIE)
CREDENTIALS: Final = {"user": "alice", "password": "open-sesame"}
LOGIN_CRAWL: Final = (
    *(*_CRAWL, "--login", f"{SITE}/login"),
    *(f"--login-field={name}={value}" for name, value in CREDENTIALS.items()),
)
MARKDOWN_CRAWL: Final = ("crawl", f"{SITE}/", "--markdown", "--cookie", COOKIE, "--exclude", "/more")
LOGIN_FORM: Final = "<title>Log in</title><form method=post><input name=user><input type=password name=password></form>"
APP: Final = "<h1>Loading</h1><script>document.querySelector('h1').textContent = 'Rooibos'</script>"
REWARD_WEI: Final = 10**15
LOCAL_OPTIONS: Final = ("--rate", "0", "--allow-private", "on")
ROOT_OPTIONS: Final = ("--host-rate", "0", "--allow-private", "on", "--p2p", "off")
WORKER_OPTIONS: Final = ("--allow-private", "on", "--p2p", "off")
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


class Shop(RecordedSite):
    """A site that requires a session cookie, which its login form sets.

    With ``stall``, the second list page never responds. With ``expire``, that page ends the session.
    """

    def __init__(self, *, stall: bool = False, expire: bool = False) -> None:
        self.stall = stall
        self.expire = expire
        self.cookie = COOKIE
        self.logins = 0
        self.requests: list[str] = []
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        self.server.requests.append(self.path)
        if self.server.stall and self.path == "/more":
            self.rfile.read()
            return
        body = "".join(f'<a href="{link}">{link}</a>' for link in LINKS.get(self.path, ()))
        if self.path.startswith("/tea/"):
            body = f"<h1>{self.path.removeprefix('/tea/')}</h1>"
        if self.path == "/app":
            body = APP
        if self.path == "/login":
            self.respond(200, LOGIN_FORM)
        elif not body:
            self.respond(404)
        elif self.headers["Cookie"] != self.server.cookie:
            self.respond(302, Location="/login")
        else:
            if self.server.expire and self.path == "/more":
                self.server.cookie = "session=renewed"
            self.respond(200, body)

    def do_POST(self) -> None:
        fields = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if fields == CREDENTIALS:
            self.server.logins += 1
            self.respond(200, "Welcome", **{"Set-Cookie": self.server.cookie})
        else:
            self.respond(403)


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
def _start_root(home: Path, *options: str) -> Iterator[httpx.Client]:
    ready_file = home / "ready.json"
    with _start("swarm-root", "run", "--ready-file", str(ready_file), "--bind", "127.0.0.1:0", *ROOT_OPTIONS, *options):
        _wait_for(ready_file.exists)
        ready = json.loads(ready_file.read_text())
        ready_file.unlink()
        key = Path(ready["operator_key_file"]).read_text().strip()
        with httpx.Client(base_url=ready["door"], headers={"Authorization": f"Bearer {key}"}) as api:
            yield api


def _call_node(rpc: str, method: str, *params: object) -> Any:
    return httpx.post(rpc, json={"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).json()["result"]


def _export_jobs(home: Path, api: httpx.Client) -> None:
    """Write ``job.car`` and ``docs/``."""
    [job] = [job for job in api.get("/v1/jobs").json()["data"]["items"] if job["name"] == "paid-by-task"]
    subprocess.run(["swarm", "results", job["id"], "-o", str(home / "job.car")], check=True)
    subprocess.run(["swarm", *MARKDOWN_CRAWL, "-o", f"{home}/docs/"], check=True)


def _leave_funding_unmined(home: Path, rpc: str) -> None:
    """Submit a paid job while mining is stopped, and save the node's copy of the transaction in ``unmined.json``."""

    def list_pending() -> list[dict[str, str]]:
        return _call_node(rpc, "eth_getBlockByNumber", "pending", True)["transactions"]

    _call_node(rpc, "evm_setAutomine", False)
    submit = ["swarm", "submit", f"{SITE}/tea/assam", *FIELDS, "--reward", f"{REWARD_WEI}wei", "--name", "unmined"]
    subprocess.run(submit, check=True)
    _wait_for(lambda: bool(list_pending()))
    (home / "unmined.json").write_text(json.dumps(list_pending()))


def _run_rendered_and_paid_jobs(home: Path, rpc: str, *ledger_options: str, exports: bool) -> None:
    """Run a rendered job, a job that is paid per task, and one whose voucher is not redeemed."""

    def list_paid_tasks() -> list[dict[str, object]]:
        return [task for task in api.get("/v1/tasks").json()["data"]["items"] if task.get("reward_wei")]

    def is_settled() -> bool:
        tasks = list_paid_tasks()
        paid = [task for task in tasks if task.get("paid")]
        return all(task.get("on_chain") for task in tasks) and len(paid) == len(BEFORE_PAUSE)

    passphrase = home / "passphrase"
    passphrase.write_text("correct horse\n")
    passphrase.chmod(0o600)
    wallet = ("--passphrase-file", str(passphrase))
    subprocess.run(["swarm-root", "wallet", "new", *wallet], check=True)
    payer = "0x" + json.loads((home / ROOT_DATA / "wallet.json").read_text())["address"]
    _call_node(rpc, "hardhat_setBalance", payer, hex(10**20))
    subprocess.run(["swarm-root", "contract", "deploy", "--rpc", rpc, "--yes", *wallet, *ledger_options], check=True)
    with (
        _start_root(home, "--rpc", rpc, "--rpc-interval", "1s", *wallet, *ledger_options) as api,
        _start("swarm-worker", str(api.base_url), *WORKER_OPTIONS, "--render", "on"),
    ):
        subprocess.run(
            ["swarm", "crawl", f"{SITE}/app", *FIELDS, "--render", "always", "--name", "rendered"], check=True
        )
        for settle, names in (("task", BEFORE_PAUSE), ("channel", AFTER_PAUSE)):
            urls = "\n".join(f"{SITE}/tea/{name}" for name in names)
            payment = ("--reward", f"{REWARD_WEI}wei", "--budget", f"{5 * REWARD_WEI}wei", "--settle", settle)
            submit = ["swarm", "submit", "-", *FIELDS, *payment, "--name", f"paid-by-{settle}", "--wait"]
            subprocess.run(submit, input=urls, text=True, check=True)
        _wait_for(is_settled)
        for task in list_paid_tasks():  # the payer signs a receipt when it is first requested
            api.get(f"/v1/tasks/{task['id']}/receipt").raise_for_status()
        if exports:
            _export_jobs(home, api)
            _leave_funding_unmined(home, rpc)
    delete_machine_files(home)


def _run_crawls(home: Path, paused: tuple[str, ...], *options: str) -> None:
    def is_spooled() -> bool:
        spooled = b"".join(file.read_bytes() for file in home.glob("state/swarm/outputs/*"))
        return all(name.encode() in spooled for name in BEFORE_PAUSE)

    finished = ("crawl", f"{SITE}/", *FIELDS, "--exclude", "/more", "--name", "finished")
    subprocess.run(["swarm", *finished, *options], check=True)
    with _start("swarm", *paused, *options, "-o", str(home / "tea.csv")):
        _wait_for(is_spooled)


def _record_responses(api: httpx.Client) -> dict[str, object]:
    paths = ["/v1/jobs", "/v1/tasks", "/v1/schedules", "/v1/rules"]
    for job in api.get("/v1/jobs").json()["data"]["items"]:
        paths += [f"/v1/jobs/{job['id']}{part}" for part in ("", "/results", "/fields")]
    paths += [f"/v1/tasks/{task['id']}/events" for task in api.get("/v1/tasks").json()["data"]["items"]]
    return {path: api.get(path).raise_for_status().json()["data"] for path in paths}


def delete_machine_files(home: Path) -> None:
    """Delete the files that describe the recording machine, and the random bytes that reserve space for a ledger."""
    for pattern in ("*.log", "profile.json", "ready.json", "status.json", "last-start.txt", "host.json", "*-reserve"):
        for file in list(home.rglob(pattern)):
            file.unlink()


def replace_holder(data: Path, ledger: str | None = None) -> None:
    """Replace the host name and path of the root that last used the wallet."""
    update = "UPDATE senders SET holder = 'example:/var/lib/task-swarm/root'"
    if ledger is not None:
        with psycopg.connect(ledger) as server:
            server.execute(update)
        return
    with closing(sqlite3.connect(data / "ledger.sqlite")) as file:
        file.executescript(f"{update}; VACUUM")


def record(home: Path, ledger: str | None, rpc: str | None, exports: bool) -> None:
    """Run the commands, then delete the files that describe this machine."""
    paused = LOGIN_CRAWL if rpc else PAUSED_CRAWL
    ledger_options = ("--ledger", ledger) if ledger else ()
    with tempfile.TemporaryDirectory() as clock, Shop(stall=True):
        Path(clock, "sitecustomize.py").write_text(FUTURE_CLOCK)
        os.environ["PYTHONPATH"] += os.pathsep + clock
        os.environ["PATH"] = str(Path(sys.executable).parent) + os.pathsep + os.environ["PATH"]
        os.environ.update(home_environment(home), SWARM_ROOT_DATA=str(home / ROOT_DATA), SWARM_NAME="alice")
        home.mkdir()
        if rpc is not None:
            _run_rendered_and_paid_jobs(home, rpc, *ledger_options, exports=exports)
        if ledger is None:
            _run_crawls(home, paused, *LOCAL_OPTIONS)
        with _start_root(home, *ledger_options) as api:
            if ledger is not None:
                with _start("swarm-worker", str(api.base_url), *WORKER_OPTIONS):
                    _run_crawls(home, paused)
            subprocess.run(["swarm", "schedule", "add", "tea", "@yearly", *paused], check=True)
            (home / "responses.json").write_text(json.dumps(_record_responses(api)))
    replace_holder(home / ROOT_DATA, ledger)
    delete_machine_files(home)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("home", type=Path)
    parser.add_argument("--ledger")
    parser.add_argument("--rpc")
    parser.add_argument("--exports", action="store_true")
    record(**vars(parser.parse_args()))
