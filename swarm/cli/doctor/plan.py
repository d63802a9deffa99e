"""Selection of the checks to run, based on the login and the local data directories."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs

from swarm.apps.functions.worker.sandbox import Sandbox
from swarm.cli.doctor.account import check_account
from swarm.cli.doctor.connectivity import check_connectivity
from swarm.cli.doctor.directory import Home, check_root, check_worker, find_home
from swarm.cli.doctor.finding import Finding, from_error, ok, wrong
from swarm.cli.doctor.moved import successor_of
from swarm.client.address import add_key_id, is_https, split_key_id
from swarm.errors import ConfigurationError
from swarm.protocol.identity import is_locked
from swarm.system.net.urls import is_same
from swarm.system.process.browser import find_browser
from swarm.system.process.settings import ENVIRONMENT_PREFIX, directory, load, setting
from swarm.system.text.shell import quote
from swarm.worker.directory import describe_host, find_directory
from swarm.worker.settings import DEFAULT_DATA, ROOT_PREFIX

Check = Callable[[], Iterable[Finding]]

_DATA: Final = "a data directory"


@attrs.frozen(kw_only=True)
class _WorkerPaths:
    """The data directory setting of a worker."""

    data: Path = setting(_DATA, default=DEFAULT_DATA, parse=directory, metavar="DIRECTORY", in_data_home=True)


@attrs.frozen(kw_only=True)
class _RootPaths(_WorkerPaths):
    """The data directory setting of a root."""

    data: Path = setting(
        _DATA, default=DEFAULT_DATA.with_name("root"), parse=directory, metavar="DIRECTORY", in_data_home=True
    )


def plan(
    url: str | None, data: Path | None, login: tuple[str, str] | None, environment: Mapping[str, str]
) -> dict[str, Check]:
    """Return the checks to run, keyed by a description of their target.

    Args:
        url: If given, other roots are not checked.
        data: If given, other data directories and the login are not checked.
        login: The saved root URL and API key.
        environment: The environment, which may also specify data directories.

    Raises:
        ConfigurationError: ``data`` is not a data directory.
    """
    homes = [_open_directory(data)] if data is not None else list(_find_default_directories(environment))
    if data is not None:
        login = None
    saved_login = login
    homes, login = _follow_moved_roots(homes, login)
    # If the user is logged in, skip the roots that only unused directories refer to.
    used = [home for home in homes if home.is_used or login is None]
    keys = [login] if login is not None else []
    keys += [(home.url, home.key) for home in used if home.is_root and home.url and home.key]
    roots: dict[str, dict[str, Any]] = {}
    for candidate in [url, *(root_url for root_url, _ in keys), *(home.url for home in used)]:
        if candidate is not None and not any(is_same(candidate, known) for known in roots):
            roots[candidate] = {}
    if url is not None:
        roots = {url: {}}
        keys = [(root_url, key) for root_url, key in keys if is_same(root_url, url)]
        homes = [home for home in homes if data is not None or (home.url is not None and is_same(home.url, url))]
    for root_url in roots:
        has_key = any(is_same(root_url, known) for known, _ in keys)
        roots[root_url] = _choose_trust(root_url, homes, has_key=has_key)
    checks: dict[str, Check] = {}
    if url is None and login is not None and saved_login is not None and login != saved_login:
        message = (
            f"you are logged in to {saved_login[0]}, but the root has moved to {login[0]}; your key is still valid"
        )
        checks["the login"] = lambda: [wrong("login", message, f"swarm login {quote(login[0])}")]
    checks |= {root_url: partial(check_connectivity, root_url, **options) for root_url, options in roots.items()}
    for root_url, key in keys:
        checks.setdefault(f"the key for {root_url}", partial(check_account, root_url, key))
    for home in homes:
        checks[str(home.path)] = partial(check_root if home.is_root else check_worker, home)
    return checks


def _choose_trust(url: str, homes: Iterable[Home], *, has_key: bool) -> dict[str, Any]:
    """Return the trust settings of a root's worker, if there is one.

    An unused worker may belong to an earlier swarm at the same URL. If the user has a key for the root, that worker
    must not make the root's check fail.
    """
    for home in homes:
        if not home.is_root and home.url is not None and is_same(home.url, url):
            return {"key_id": None if has_key and not home.is_used else home.key_id, "ca_file": home.ca_file}
    return {}


def check_browser(environment: Mapping[str, str]) -> Iterator[Finding]:
    """Report the browser that ``--render`` would use. Having none is a problem only if the settings ask for one."""
    path = environment.get(f"{ENVIRONMENT_PREFIX}BROWSER")
    try:
        yield ok("browser", f"{find_browser(path)} is available for --render")
    except ConfigurationError as exc:
        yield from_error("browser", exc) if path else ok("browser", f"none; only --render needs one; {exc.hint}")


def check_sandbox() -> Iterator[Finding]:
    """Report whether ``--accept-code`` would work. A worker that needs it refuses to start, so this never fails."""
    try:
        Sandbox().check()
    except ConfigurationError as exc:
        remedy = str(exc.hint).partition("\n")[0]
        yield ok("sandbox", f"none; only --accept-code needs one; {exc}; {remedy}")
    else:
        yield ok("sandbox", "bubblewrap is available for --accept-code")


def _follow_moved_roots(homes: list[Home], login: tuple[str, str] | None) -> tuple[list[Home], tuple[str, str] | None]:
    """Update the directories and the login with the new URL of any root that was restored elsewhere."""
    followed = []
    for home in homes:
        successor = None
        if home.is_root and home.url is not None and not is_locked(home.path):
            successor = successor_of(home.path, home.url)
        if home.url is not None and successor is not None:
            if is_https(successor):
                successor = add_key_id(successor, split_key_id(home.url)[1])
            if login is not None and (is_same(login[0], home.url) or login[1] == home.key):
                login = successor, login[1]
            followed.append(attrs.evolve(home, url=successor, successor=successor))
        else:
            followed.append(home)
    return followed, login


def _open_directory(data: Path) -> Home:
    home = find_home(data.expanduser(), is_named=True)
    if home is None:
        raise ConfigurationError(
            f"{data} is neither a root's nor a worker's data directory",
            hint="omit --data to check the default locations",
        )
    return home


def _find_default_directories(environment: Mapping[str, str]) -> Iterator[Home]:
    """Yield the default data directories that exist."""
    for section, prefix in ((_RootPaths, ROOT_PREFIX), (_WorkerPaths, ENVIRONMENT_PREFIX)):
        variable = f"{prefix}DATA"
        known = {name: environment[name] for name in (variable, "XDG_DATA_HOME") if name in environment}
        path = load(section, {}, known, prefix=prefix).data.expanduser()
        if section is _WorkerPaths and variable not in environment:
            path = find_directory(path, describe_host())
        if os.access(path, os.X_OK) and (home := find_home(path, is_named=variable in environment)) is not None:
            yield home
