"""PostgreSQL URLs with several hosts, such as ``postgresql://A:5432,B:5433/swarm``.

SQLAlchemy accepts several ports only in the query string, so such a list is kept there and moved back for display.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import Engine

_HOST_LIST: Final = re.compile(r"(postgres[\w+]*://(?:[^:/]*(?::[^@]*)?@)?+)([^/?@]*,[^/?@]*)([/?].*)?")
_ADDRESS: Final = re.compile(r"(?:\[([^\]]+)\]|([^:\[\]]+))(?::([0-9]+))?")
_IS_READ_ONLY: Final = b"SELECT pg_is_in_recovery() OR current_setting('transaction_read_only')::boolean"


class _Address(NamedTuple):
    """The libpq options that have one value per host. They are empty if unset."""

    host: str
    hostaddr: str
    port: str

    def __str__(self) -> str:
        return f"{self.host}:{self.port}" if self.port else self.host


#: For each list of hosts, the one that last accepted writes. All of a root's engines share it.
_last_working: Final[dict[tuple[_Address, ...], _Address]] = {}


def parse_url(location: str) -> sa.URL:
    """Parse a database URL. Raise ``ValueError`` or ``ArgumentError`` if it is invalid."""
    match = _HOST_LIST.fullmatch(location)
    if match is None:
        url = sa.make_url(location)
        if "@" in (url.host or ""):  # the rest of a password, which must not be displayed as the host
            raise ValueError("invalid host")
        return url
    start, host_list, end = match.groups("")
    hosts, ports = zip(*map(_parse_address, host_list.split(",")), strict=True)
    url = sa.make_url(start + end)
    if not any(ports):  # leave the port to the query string or PGPORT
        return url.set(host=",".join(hosts))
    return url.update_query_dict({"host": ",".join(hosts), "port": ",".join(ports)})


def _parse_address(address: str) -> tuple[str, str]:
    match = _ADDRESS.fullmatch(address)
    if match is None:
        raise ValueError("invalid host or port")
    return unquote(match[1] or match[2]), match[3] or ""


def format_url(url: sa.URL) -> str:
    """Format a URL as ``parse_url`` reads it, with the password masked."""
    hosts, ports = (str(url.query.get(name, "")).split(",") for name in ("host", "port"))
    if "," in (url.host or ""):
        hosts = str(url.host).split(",")
        ports = [""] * len(hosts)
    elif url.host is None and len(hosts) == len(ports) > 1 and isinstance(url.query["host"], str):
        url = url.difference_update_query(("host", "port"))
    else:
        return url.render_as_string()
    names = [f"[{host}]" if ":" in host else quote(host, safe="") for host in hosts]
    addresses = ",".join(f"{name}:{port}" if port else name for name, port in zip(names, ports, strict=True))
    return url.set(host="<hosts>").render_as_string().replace("<hosts>", addresses)


def build_connect_options(engine: Engine) -> dict[str, str]:
    """Return the libpq options for a client program. Once an engine has found the primary, they name only that host."""
    options = {name: str(value) for name, value in engine.dialect.create_connect_args(engine.url)[1].items()}
    options.pop("context", None)  # psycopg's adapters
    if "," not in options.get("host", ""):
        return options
    addresses = _split_addresses(options)
    if addresses in _last_working:
        return _select_address(options, _last_working[addresses])
    return {"target_session_attrs": "read-write", **options}


def follow_primary(engine: Engine) -> None:
    """Connect to the host that accepts writes, trying the last working one first.

    libpq always starts with the first host. Once that machine is lost, every connection would wait for its timeout. It
    also trusts the state that a host reports at login, which PgBouncer does not update after a promotion.
    """

    @event.listens_for(engine, "do_connect")
    def connect(dialect: Any, _record: Any, _args: Any, options: dict[str, Any]) -> Any:
        if "," not in options.get("host", ""):
            return None
        driver = dialect.loaded_dbapi
        addresses = _split_addresses(options)
        errors = []
        for address in sorted(addresses, key=lambda address: address != _last_working.get(addresses)):
            try:
                connection = _connect_writable(driver, _select_address(options, address))
            except driver.OperationalError as exc:
                errors.append(f"{address}: {exc}")
            else:
                _last_working[addresses] = address
                return connection
        raise driver.OperationalError("\n".join(errors))


def _split_addresses(options: dict[str, Any]) -> tuple[_Address, ...]:
    """Return the address of each host. An option with a single value applies to all of them."""
    count = options["host"].count(",") + 1
    columns = [str(options.get(name) or os.getenv(f"PG{name.upper()}", "")).split(",") for name in _Address._fields]
    return tuple(_Address(*(values[index % len(values)] for values in columns)) for index in range(count))


def _select_address(options: dict[str, Any], address: _Address) -> dict[str, Any]:
    """Return the options for one host, without libpq's own test for a primary."""
    selected = {
        name: value for name, value in options.items() if name not in (*address._fields, "target_session_attrs")
    }
    return selected | {name: value for name, value in address._asdict().items() if value}


def _connect_writable(driver: Any, options: dict[str, Any]) -> Any:
    """Connect to one host, or raise the driver's ``OperationalError`` unless it accepts writes."""
    connection = driver.connect(**options)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(connection.close)
        # PgBouncer accepts a login without its server, and then holds the first query for two minutes.
        timeout_s = float(options["connect_timeout"])
        pgconn = connection.pgconn
        poller = select.poll()
        poller.register(pgconn.socket, select.POLLIN)
        pgconn.send_query(_IS_READ_ONLY)
        while pgconn.is_busy():
            if not poller.poll(timeout_s * 1000 if timeout_s > 0 else None):
                raise driver.OperationalError(f"no response for {timeout_s:g} s")
            pgconn.consume_input()
        result, *_ = iter(pgconn.get_result, None)
        if not result.ntuples:
            raise driver.OperationalError(result.get_error_message())
        if result.get_value(0, 0) != b"f":
            raise driver.OperationalError("the server is read-only")
        cleanup.pop_all()
    return connection
