"""Record the API of a released commit for tests/upgrade/test_api.py.  Usage: python scripts/dev/api_snapshot.py COMMIT

A snapshot is compressed text with one entry per line; ``xzless`` shows it:

    python swarm.client:Client.job(self, job)
    returns swarm.client:Client.job JobView
    cli swarm crawl --output
    route GET /v1/jobs/{id}
    metric swarm_tasks

A module's API is its ``__all__`` or, without one, the public functions and classes that it defines. In a signature,
``name=`` is an optional parameter. A return type is the annotation of a function or a property, as it is written.
"""

from __future__ import annotations

import enum
import functools
import inspect
import lzma
import os
import pkgutil
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Protocol

import click

PROJECT: Final = Path(__file__).resolve().parents[2]
SNAPSHOTS: Final = PROJECT / "tests" / "upgrade" / "api"
PACKAGES: Final = ("swarm", "rendezvous")
ROUTE_TABLES: Final = ("rendezvous.door.routes:ROUTES", "rendezvous.dashboard.app:PAGES")
PROGRAMS: Final = {
    "swarm": "swarm.cli.commands:cli",
    "swarm-root": "rendezvous.cli:cli",
    "swarm-worker": "swarm.cli.worker:worker",
    **{f"swarm-worker {name}": f"swarm.cli.worker_money:{name}" for name in ("wallet", "redeem", "release")},
}


def list_python_api() -> Iterator[str]:
    """List modules, their public names, the members of their classes, and return types."""
    for package in PACKAGES:
        found = pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
        for path in (package, *(info.name for info in found if not re.search(r"\.(_|migrations)", info.name))):
            module = import_module(path)
            yield f"python {path}"
            defined = [
                name
                for name, value in vars(module).items()
                if not name.startswith("_") and _is_our_callable(value) and value.__module__ == path
            ]
            for name in getattr(module, "__all__", defined):
                value = getattr(module, name)
                yield from _describe(f"{path}:{name}", value)
                for member in _list_members(value):
                    yield from _describe(f"{path}:{name}.{member}", _get_member(value, member))


def _describe(name: str, value: object) -> Iterator[str]:
    yield f"python {name}{_format_signature(value)}"
    if return_type := format_return_type(value):
        yield f"returns {name} {return_type}"


def format_return_type(value: Any) -> str | None:
    """Return what a function or a property of ours is declared to return."""
    if isinstance(value, property):
        value = value.fget
    elif isinstance(value, functools.cached_property):
        value = value.func
    if inspect.isclass(value) or not _is_our_callable(value):
        return None
    annotations = getattr(value, "__annotations__", {})
    if "return" not in annotations:
        return None
    annotation = annotations["return"]
    text = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    if inspect.iscoroutinefunction(inspect.unwrap(value)):  # the alias of a keyword wraps it in a plain function
        return f"Awaitable[{text}]"
    return text


def _is_our_callable(value: object) -> bool:
    is_callable = inspect.isclass(value) or inspect.isroutine(value)
    return is_callable and str(getattr(value, "__module__", "")).partition(".")[0] in PACKAGES


def _list_members(value: object) -> set[str]:
    bases = filter(_is_our_callable, value.__mro__) if inspect.isclass(value) else ()
    return {name for base in bases for name in vars(base) if not name.startswith("_")}


def _get_member(owner: type, name: str) -> object:
    try:
        return getattr(owner, name)
    except (AttributeError, TypeError):  # a descriptor that needs an instance
        return None


def _format_signature(value: object) -> str:
    if not (callable(value) and _is_our_callable(value)) or isinstance(value, enum.EnumType):
        return ""
    if Protocol in getattr(value, "__bases__", ()):
        return ""
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # a built-in constructor
        return ""
    bare = [
        one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else None) for one in parameters
    ]
    return str(inspect.Signature(bare)).replace("=None", "=")


def list_commands() -> Iterator[str]:
    """List commands and their flags."""
    for program, path in PROGRAMS.items():
        yield from _list_flags(program, pkgutil.resolve_name(path))


def list_routes_and_metrics() -> Iterator[str]:
    """List the routes of the API and the dashboard, and the metrics of roots and workers."""
    for table in ROUTE_TABLES:
        with suppress(ModuleNotFoundError):  # the first release had no dashboard
            yield from (f"route {route.method} {route.path}" for route in pkgutil.resolve_name(table))
    # Releases declare their metrics in different structures, but always as literals in these files.
    for package in PACKAGES:
        for file in Path(import_module(package).__path__[0]).rglob("*.py"):
            if file.stem in ("metrics", "exposition"):
                yield from (f"metric {name}" for name in re.findall(r'"(swarm_\w+)"', file.read_text()))


def _list_flags(path: str, command: click.Command) -> Iterator[str]:
    yield f"cli {path}"
    context = click.Context(command)
    for option in command.get_params(context):
        yield from (f"cli {path} {flag}" for flag in (*option.opts, *option.secondary_opts) if flag.startswith("-"))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            if (subcommand := command.get_command(context, name)) is not None:
                yield from _list_flags(f"{path} {name}", subcommand)


@click.command()
@click.argument("commit", required=False)
def main(commit: str | None) -> None:
    """Record the API of COMMIT in tests/upgrade/api. Without COMMIT, print the current API."""
    if commit is None:
        print("\n".join(sorted({*list_python_api(), *list_commands(), *list_routes_and_metrics()})))
        return
    with tempfile.TemporaryDirectory() as code:
        archive = subprocess.check_output(["git", "archive", commit, *PACKAGES], cwd=PROJECT)
        subprocess.run(["tar", "x", "-C", code], input=archive, check=True)
        snapshot = subprocess.check_output([sys.executable, __file__], env={**os.environ, "PYTHONPATH": code})
    (SNAPSHOTS / f"{commit}.txt.xz").write_bytes(lzma.compress(snapshot))


if __name__ == "__main__":
    main()
