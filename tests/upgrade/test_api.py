"""Released modules, names, signatures, flags, routes and metrics keep working (see scripts/dev/api_snapshot.py)."""

from __future__ import annotations

import inspect
import lzma
import re
from itertools import takewhile
from pkgutil import resolve_name
from typing import Any

import click
import pytest
from sqlalchemy import create_engine

from rendezvous.ledger.reader import LedgerReader
from scripts.dev.api_snapshot import PROGRAMS, PROJECT, SNAPSHOTS, list_routes_and_metrics

RELEASES = sorted(file.name.partition(".")[0] for file in SNAPSHOTS.iterdir())
#: The only release with documented removals. Never raise their number.
FIRST_RELEASE = "e9e74c0"
MAX_REMOVALS = 156
REMOVED_INTERNALS = PROJECT / "tests" / "upgrade" / "removed_internals.txt"
TAKES_UNIT_OF_WORK = re.compile(r"rendezvous\.ledger\.\w+:\w+\(unit\b")
#: ``LedgerReader`` instances forward these methods to ``MoneyReader``.
FORWARDED = (
    "allowance",
    "audited_intents",
    "book",
    "channel",
    "channels",
    "has_channels",
    "intents",
    "sender",
    "vouchers_since",
)
#: Compatibility that inspection cannot see. tests/upgrade/test_moved.py calls the first two.
HANDLED_AT_RUNTIME = {
    "swarm.content.manifest:UrlOutcome",
    "swarm.content.parse:extract",
    "rendezvous.chain.sender:Signer.address",  # now an instance attribute
    *(f"rendezvous.ledger.queries:LedgerReader.{name}" for name in FORWARDED),
}
HOW_TO_FIX = """
Released names must keep working. Add an alias in the package's _compat/aliases.py:
    moved module       MOVED    "swarm.old": "swarm.new"
    renamed name       RENAMED  "swarm.module:old": "swarm.other:new"
    renamed member     RENAMED  "swarm.module:Class.old": "new"
    renamed parameter  RENAMED  "swarm.module:function(old)": "new"
Give a new parameter or field a default, and put it last or make it keyword-only. Keep a name that has no successor.
Do not regenerate the snapshot."""


def read_snapshot(release: str, kind: str) -> list[str]:
    lines = lzma.decompress((SNAPSHOTS / f"{release}.txt.xz").read_bytes()).decode().splitlines()
    return [line.removeprefix(f"{kind} ") for line in lines if line.startswith(f"{kind} ")]


def check_signature(released: str, function: Any) -> None:
    """Raise TypeError if a call that fitted the released parameters would now fail or bind differently."""
    aliases = getattr(function.__init__ if inspect.isclass(function) else function, "renamed_keywords", {})
    parameters = re.findall(r"[*\w=]+", re.sub(r"\w+", lambda name: aliases.get(name[0], name[0]), released))
    positional = [one.rstrip("=") for one in takewhile(lambda one: not one.startswith("*"), parameters)]
    named = [one for one in parameters if not one.startswith("*")]
    signature = inspect.signature(function)
    if list(signature.parameters)[: len(positional)] != positional:
        raise TypeError(f"({released}) became ({', '.join(signature.parameters)})")
    fullest, shortest = [one.rstrip("=") for one in named], [one for one in named if not one.endswith("=")]
    for call in (fullest, shortest):
        signature.bind(*(one for one in call if one in positional), **{one: 0 for one in call if one not in positional})


def find_broken_names(entries: list[str]) -> dict[str, str]:
    """Map each broken name to the reason. The contents of a missing module or class are not reported again."""
    broken: dict[str, str] = {}
    missing: set[str] = set()
    for entry in entries:
        name, has_signature, parameters = entry.removesuffix(")").partition("(")
        module, _, path = name.partition(":")
        owner, _, member = path.partition(".")
        if missing & {module, f"{module}:{owner}"}:
            continue
        try:
            if member and not has_signature:
                inspect.getattr_static(resolve_name(f"{module}:{owner}"), member)  # a descriptor may need an instance
            elif has_signature:
                check_signature(parameters, resolve_name(name))
            else:
                resolve_name(f"{module}:{path}")
        except (ModuleNotFoundError, AttributeError):
            broken[name] = "missing"
            missing.add(name)
        except TypeError as exc:
            broken[name] = str(exc)
    return broken


def read_documented_removals() -> set[str]:
    lines = REMOVED_INTERNALS.read_text().splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def find_broken_in_first_release() -> dict[str, str]:
    entries = read_snapshot(FIRST_RELEASE, "python")
    exempt = HANDLED_AT_RUNTIME | {entry.partition("(")[0] for entry in entries if TAKES_UNIT_OF_WORK.match(entry)}
    return {name: reason for name, reason in find_broken_names(entries).items() if name not in exempt}


@pytest.mark.slow
def test_the_list_of_removed_internals_is_accurate_and_does_not_grow() -> None:
    documented = read_documented_removals()
    assert len(documented) <= MAX_REMOVALS, HOW_TO_FIX
    assert documented <= find_broken_in_first_release().keys(), f"remove restored names from {REMOVED_INTERNALS}"


@pytest.mark.slow
def test_released_python_names_keep_working() -> None:
    documented = read_documented_removals()
    broken = {name: reason for name, reason in find_broken_in_first_release().items() if name not in documented}
    later = {entry for release in RELEASES if release != FIRST_RELEASE for entry in read_snapshot(release, "python")}
    broken |= find_broken_names(sorted(later))
    if broken:
        pytest.fail("\n".join([*(f"{name}: {reason}" for name, reason in broken.items()), HOW_TO_FIX]), pytrace=False)


def test_the_ledger_reader_forwards_payment_queries() -> None:
    reader = LedgerReader(create_engine("sqlite://"))
    signatures = dict(entry.removesuffix(")").partition("(")[::2] for entry in read_snapshot(FIRST_RELEASE, "python"))
    for name in FORWARDED:
        check_signature(signatures[f"rendezvous.ledger.queries:LedgerReader.{name}"], getattr(reader, name).__func__)


@pytest.mark.parametrize("release", RELEASES)
def test_released_commands_and_flags_keep_working(release: str) -> None:
    for entry in read_snapshot(release, "cli"):
        program = max((name for name in PROGRAMS if entry.startswith(name)), key=len)
        command = resolve_name(PROGRAMS[program])
        for word in entry.removeprefix(program).split():
            context = click.Context(command)
            if word.startswith("-"):
                flags = [flag for one in command.get_params(context) for flag in (*one.opts, *one.secondary_opts)]
                assert word in flags, f"{entry} is missing; keep it as a second name or a hidden option"
            else:
                command = command.get_command(context, word)
                assert command is not None, f"{entry} is missing; add it to the group's former names"


@pytest.mark.parametrize("release", RELEASES)
def test_released_routes_and_metrics_still_exist(release: str) -> None:
    released = {f"{kind} {entry}" for kind in ("route", "metric") for entry in read_snapshot(release, kind)}
    assert released - set(list_routes_and_metrics()) == set()


@pytest.mark.parametrize(
    "function",
    [
        lambda url, new=0, depth=0, *, name: None,
        lambda address, depth=0, *, name: None,
        lambda url, depth, *, name: None,
        lambda url, *, depth=0, name: None,
        lambda url, depth=0, *, name, new: None,
        lambda url, depth=0: None,
    ],
    ids=["inserted", "renamed", "default removed", "made keyword-only", "required added", "removed"],
)
def test_incompatible_signatures_are_detected(function: Any) -> None:
    with pytest.raises(TypeError):
        check_signature("url, depth=, *, name", function)
