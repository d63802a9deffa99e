"""Which checks concern this machine: by the login, and by the data directories that are here."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import attrs

from swarm.doctor.account import check_account
from swarm.doctor.connectivity import check_door
from swarm.doctor.directory import Home, check_root, check_worker, find_home
from swarm.doctor.finding import Finding, wrong
from swarm.doctor.moved import successor_of
from swarm.errors import ConfigurationError
from swarm.protocol.identity import is_locked
from swarm.settings import ENVIRONMENT_PREFIX, directory, load, setting
from swarm.urls.canonical import is_same
from swarm.worker.settings import DEFAULT_DATA, ROOT_PREFIX

__all__ = ["Check", "plan"]

Check = Callable[[], Iterable[Finding]]

_DATA: Final = "a data directory"


@attrs.frozen(kw_only=True)
class _Place:
    """Where a worker of this machine keeps its data."""

    data: Path = setting(_DATA, default=DEFAULT_DATA, parse=directory, in_data_home=True)


@attrs.frozen(kw_only=True)
class _RootPlace(_Place):
    """Where a root of this machine does."""

    data: Path = setting(_DATA, default=DEFAULT_DATA.with_name("root"), parse=directory, in_data_home=True)


def plan(
    url: str | None, data: Path | None, login: tuple[str, str] | None, environment: Mapping[str, str]
) -> dict[str, Check]:
    """The checks to make, by what they look at.

    Args:
        url: a door that was named; other doors are left alone then.
        data: a data directory that was named; other directories and the login are left alone then.
        login: the door and the key of whoever is logged in.
        environment: where directories may be named, too.

    Raises:
        ConfigurationError: what was named isn't a data directory.
    """
    homes = [_named(data)] if data is not None else list(_found(environment))
    if data is not None:
        login = None
    logged_in_at = login
    homes, login = _follow(homes, login)
    # A directory that nobody uses any more names a door that is no trouble of whoever is logged in elsewhere.
    used = [home for home in homes if home.is_named or login is None or is_locked(home.path)]
    keys = [login] if login is not None else []
    keys += [(home.url, home.key) for home in used if home.is_root and home.url and home.key]
    doors: dict[str, dict[str, Any]] = {}
    for one in [url, *(door for door, _ in keys), *(home.url for home in used)]:
        if one is not None and not any(is_same(one, known) for known in doors):
            doors[one] = {}
    if url is not None:
        doors = {url: {}}
        keys = [(door, key) for door, key in keys if is_same(door, url)]
        homes = [home for home in homes if data is not None or (home.url is not None and is_same(home.url, url))]
    for home in homes:
        if not home.is_root:
            for door in doors:
                if home.url is not None and is_same(home.url, door):  # as the worker sees it
                    doors[door] = {"key_id": home.key_id, "ca_file": home.ca_file}
    checks: dict[str, Check] = {}
    if url is None and login is not None and logged_in_at is not None and login != logged_in_at:
        said = f"it is for {logged_in_at[0]}, and the root has moved to {login[0]}; your key stays good"
        checks["the login"] = lambda: [wrong("login", said, f"swarm login {login[0]}")]
    checks |= {door: partial(check_door, door, **how) for door, how in doors.items()}
    for door, key in keys:
        checks.setdefault(f"the key to {door}", partial(check_account, door, key))
    for home in homes:
        checks[str(home.path)] = partial(check_root if home.is_root else check_worker, home)
    return checks


def _follow(homes: list[Home], login: tuple[str, str] | None) -> tuple[list[Home], tuple[str, str] | None]:
    """The same, with the door that a root has now which was restored elsewhere."""
    followed = []
    for home in homes:
        successor = None
        if home.is_root and home.url is not None and not is_locked(home.path):
            successor = successor_of(home.path, home.url)
        if home.url is not None and successor is not None:
            if login is not None and (is_same(login[0], home.url) or login[1] == home.key):
                login = successor, login[1]
            followed.append(attrs.evolve(home, url=successor, successor=successor))
        else:
            followed.append(home)
    return followed, login


def _named(data: Path) -> Home:
    home = find_home(data.expanduser(), is_named=True)
    if home is None:
        raise ConfigurationError(
            f"{data} is neither a root's nor a worker's data directory", hint="swarm doctor alone looks at the usual"
        )
    return home


def _found(environment: Mapping[str, str]) -> Iterator[Home]:
    """The usual directories, as far as they are there."""
    for place, prefix in ((_RootPlace, ROOT_PREFIX), (_Place, ENVIRONMENT_PREFIX)):
        variable = f"{prefix}DATA"
        known = {name: environment[name] for name in (variable, "XDG_DATA_HOME") if name in environment}
        path = load(place, {}, known, prefix=prefix).data.expanduser()
        if os.access(path, os.X_OK) and (home := find_home(path, is_named=variable in environment)) is not None:
            yield home
