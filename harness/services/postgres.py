"""A private PostgreSQL cluster for tests, listening only on loopback and its own Unix socket.

Tests fail instead of being skipped if PostgreSQL is not installed. The server refuses to run as root, so it then runs
as the ``postgres`` user.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import attrs
import psycopg

from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.tied import make_run_directory, tied
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate

BINARIES: Final = Path("/usr/lib/postgresql")
TEMPLATE: Final = "ledger_template"
_SHARED_MEMORY: Final = Path("/dev/shm")
#: Room for the clusters of parallel test processes. Docker's default is only 64 MB.
_MIN_SHARED_MEMORY_BYTES: Final = 4 * 1024**3


def find_binary(name: str) -> Path:
    """Return the path of a PostgreSQL program, preferring the newest installed version."""
    on_path = shutil.which(name)
    installed = sorted(BINARIES.glob(f"*/bin/{name}"), key=lambda path: float(path.parts[-3]))
    if installed:
        return installed[-1]
    if on_path:
        return Path(on_path)
    raise FileNotFoundError(f"PostgreSQL's {name} isn't installed: apt-get install postgresql")


def _server_user() -> dict[str, Any]:
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("postgres")
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def _find_memory_directory() -> Path | None:
    """Return a file system in memory. A ledger has hundreds of files, which are slow to create and delete on a disk."""
    if os.access(_SHARED_MEMORY, os.W_OK) and shutil.disk_usage(_SHARED_MEMORY).free >= _MIN_SHARED_MEMORY_BYTES:
        return _SHARED_MEMORY
    return None


def _wait_until_ready(url: str, server: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + TEST_TIMEOUT_S
    while True:
        try:
            psycopg.connect(url, connect_timeout=2).close()
            return
        except psycopg.OperationalError:
            if server.poll() is not None or time.monotonic() > deadline:
                raise
            time.sleep(0.02)


@attrs.define
class Postgres:
    """A cluster that can be started and stopped repeatedly. Its data persists in ``directory``."""

    directory: Path
    durable: bool
    port: int = 0
    process: subprocess.Popen[bytes] | None = None
    _numbers: Iterator[int] = attrs.Factory(lambda: itertools.count(1))
    #: Creates and drops databases. A new connection for each statement would take as long as the statement.
    _admin: psycopg.Connection[Any] | None = None

    def url(self, database: str = "postgres") -> str:
        return f"postgresql://root@127.0.0.1:{self.port}/{database}"

    def start(self) -> None:
        """Start the server and wait until it accepts connections."""
        self.port = self.port or free_port()
        settings = {
            "listen_addresses": "127.0.0.1",
            "port": str(self.port),
            "unix_socket_directories": str(self.directory),
            "shared_buffers": "32MB",
            "max_connections": "200",
            "fsync": "on" if self.durable else "off",
            "full_page_writes": "on" if self.durable else "off",
            "max_wal_size": "512MB",
            # Each round starts a process for every database, even in an idle cluster.
            "autovacuum_naptime": "10s" if self.durable else "5min",
        }
        options = [part for name, value in settings.items() for part in ("-c", f"{name}={value}")]
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(
                tied([find_binary("postgres"), "-D", self.directory / "data", *options], death_signal=signal.SIGQUIT),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd="/",
                start_new_session=True,
                **_server_user(),
            )
        try:
            _wait_until_ready(self.url(), self.process)
        except psycopg.OperationalError as exc:
            raise AssertionError((self.directory / "log").read_text()[-2000:]) from exc

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Stop the server. SIGINT closes sessions and writes a checkpoint, and SIGQUIT simulates a crash."""
        if self.process is None:
            return
        process, self.process = self.process, None
        if self._admin is not None:
            self._admin.close()
        process.send_signal(how)
        process.wait(TEST_TIMEOUT_S)

    def crash(self) -> None:
        """Stop the server without a checkpoint, so that recent commits exist only in the WAL."""
        self.stop(signal.SIGQUIT)

    def execute(self, statement: str, database: str = "postgres") -> list[Any]:
        """Run a statement outside of a transaction."""
        with psycopg.connect(self.url(database), autocommit=True) as connection:
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def _administer(self, statement: str) -> psycopg.Cursor[Any]:
        if self._admin is None or self._admin.closed:
            self._admin = psycopg.connect(self.url(), autocommit=True)
        return self._admin.execute(statement.encode())

    def new_database(self) -> str:
        """Create a database with an empty ledger and return its URL."""
        if (TEMPLATE,) not in self._administer("SELECT datname FROM pg_database"):
            self.execute(f"CREATE DATABASE {TEMPLATE} TEMPLATE template0 ENCODING 'UTF8'")
            engine = open_engine(self.url(TEMPLATE))
            migrate(engine)
            engine.dispose()
        name = f"ledger_{next(self._numbers)}_{secrets.token_hex(4)}"
        # From version 15, the default is to copy through the WAL, which takes twice as long.
        strategy = "STRATEGY FILE_COPY" if int((self.directory / "data/PG_VERSION").read_text()) >= 15 else ""
        self._administer(f"CREATE DATABASE {name} TEMPLATE {TEMPLATE} {strategy}")
        return self.url(name)

    @contextlib.contextmanager
    def frozen(self, url: str) -> Iterator[None]:
        """Suspend a database's sessions, so that their connections stay open but get no responses.

        The postmaster keeps running, so it can end the sessions if the test run is killed.
        """
        sessions = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND datname"
        pids = [pid for (pid,) in self.execute(f"{sessions} = '{url.rsplit('/', 1)[1]}'")]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    @contextlib.contextmanager
    def pooled(self, url: str, *, mode: str = "transaction") -> Iterator[str]:
        """Yield a database's URL behind PgBouncer. In transaction mode, all clients share one session."""
        pool_size = 1 if mode == "transaction" else 20
        port, config = free_port(), self.directory / "pgbouncer.ini"
        config.write_text(
            f"[databases]\n* = host=127.0.0.1 port={self.port} user=root\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = any\npool_mode = {mode}\ndefault_pool_size = {pool_size}\n"
        )
        pooled_url = url.replace(f":{self.port}/", f":{port}/")
        with subprocess.Popen(tied(["pgbouncer", config]), cwd="/", **_server_user()) as process:
            try:
                _wait_until_ready(pooled_url, process)
                yield pooled_url
            finally:
                process.kill()

    def drop(self, url: str) -> None:
        """Drop a database, even if it has open connections."""
        self._administer(f"DROP DATABASE IF EXISTS {url.rsplit('/', 1)[1]} WITH (FORCE)")


@contextlib.contextmanager
def postgres_cluster(*, durable: bool) -> Iterator[Postgres]:
    """Run a temporary cluster.

    Args:
        durable: use the disk and fsync, which only affect what survives a power failure, and vacuum often.
    """
    # pytest's directory is private, and too long for a socket path.
    directory = make_run_directory("swarm-pg", parent=None if durable else _find_memory_directory())
    try:
        as_user = _server_user()
        if as_user:
            os.chown(directory, as_user["user"], as_user["group"])
        subprocess.run(
            [
                *(find_binary("initdb"), "-D", directory / "data", "-U", "root", "-A", "trust", "--no-sync"),
                *("-E", "UTF8", "--locale", "C.UTF-8"),
            ],
            check=True,
            capture_output=True,
            cwd="/",
            **as_user,
        )
        cluster = Postgres(directory, durable)
        cluster.start()
        try:
            yield cluster
        finally:
            cluster.stop(signal.SIGINT)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def running_standby(primary: Postgres, *settings: str) -> Iterator[Postgres]:
    """Run a standby with additional configuration lines. The primary's settings are reset afterwards."""
    directory = primary.directory / "standby"
    command = [find_binary("pg_basebackup"), "-d", primary.url(), "-D", directory / "data", "-R", "-N", "-c", "fast"]
    subprocess.run(command, check=True, capture_output=True, cwd="/", **_server_user())
    with open(directory / "data/postgresql.conf", "a") as config:
        config.writelines(f"{line}\n" for line in settings)
    standby = Postgres(directory, primary.durable)
    standby.start()
    try:
        yield standby
    finally:
        primary.execute("ALTER SYSTEM RESET ALL")
        primary.execute("SELECT pg_reload_conf()")
        standby.stop()
        shutil.rmtree(directory)


@contextlib.contextmanager
def delayed_standby(primary: Postgres, *, delay_ms: int) -> Iterator[None]:
    """Run a synchronous standby that confirms each commit after a delay."""
    with running_standby(primary, f"recovery_min_apply_delay = {delay_ms}"):
        primary.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.execute("ALTER SYSTEM SET synchronous_commit = remote_apply")
        primary.execute("SELECT pg_reload_conf()")
        yield
