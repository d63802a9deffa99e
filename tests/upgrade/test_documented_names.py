"""Each name, flag and route in the user docs of 0.8.0 exists, or the changelog has an entry for it."""

import inspect
import re
from pkgutil import resolve_name

import click
import pytest

from harness.api import ROUTES
from harness.scene import PROJECT
from rendezvous.cli import cli as root_cli
from rendezvous.commands.base import ENV_PREFIX
from rendezvous.settings import RootSettings
from swarm.cli.commands import cli as swarm_cli
from swarm.cli.worker import program as worker_program
from swarm.system.process.settings import declared
from swarm.worker.settings import WorkerSettings
from tests.upgrade.store_names import RECORDING

CHANGELOG = PROJECT / "CHANGELOG.md"


def list_flags(subject):
    program, *names = subject.split()
    command = {"swarm": swarm_cli, "swarm-root": root_cli, "swarm-worker": worker_program.worker}[program]
    for name in names:
        if program == "swarm-worker":
            command = resolve_name(worker_program._COMMAND_PATHS[name])
        else:
            command = command.get_command(click.Context(command), name)
    return {flag for option in command.params for flag in (*option.opts, *option.secondary_opts)}


def list_variables(subject):
    settings = declared(WorkerSettings) if subject == "swarm-worker" else declared(RootSettings, prefix=ENV_PREFIX)
    return {setting.variable for setting in settings}


def list_members(subject):
    value = resolve_name(subject)
    if inspect.ismodule(value):
        return {*dir(value), *getattr(value, "__all__", ())}
    members = set(dir(value))
    for base in getattr(value, "__mro__", ()):
        members.update(inspect.get_annotations(base))
        if inspect.isfunction(base.__init__):
            members.update(base.__init__.__code__.co_names)  # they include the attributes that it sets
    return members


def list_parameters(subject):
    return inspect.signature(resolve_name(subject)).parameters.keys()


def check_route(subject):
    if subject not in {f"{route.method} {route.path}" for route in ROUTES}:
        raise LookupError(subject)
    return ()


#: Each function returns the parts that a subject has today, and raises an error if the subject is missing.
LIST_PARTS = {
    "command": list_flags,
    "variables": list_variables,
    "route": check_route,
    "python": list_members,
    "parameters": list_parameters,
}


def find_missing(line):
    """Return what the changelog must name for each missing part of a recorded line, or for its missing subject."""
    head, _, parts = line.partition(": ")
    kind, subject = head.split(" ", 1)
    names = subject.split(".")[-2:] if kind in ("python", "parameters") else [subject]
    try:
        existing = LIST_PARTS[kind](subject)
    except (AttributeError, ImportError, LookupError):
        return [names]
    return [[names[-1], part] for part in parts.split() if part not in existing]


def is_mentioned(names, changelog):
    """Return whether one paragraph, list item or table row has all the names in its code spans."""
    for entry in re.split(r"\n(?=\n|\||\s*(?:-|\d+\.) )", changelog):
        code = " ".join(" ".join(re.findall(r"`([^`]+)`", entry)).split())
        if all(re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", code) for name in names):
            return True
    return False


def test_documented_names_exist_or_are_in_the_changelog():
    missing = [names for line in RECORDING.read_text().splitlines() for names in find_missing(line)]

    assert [names for names in missing if not is_mentioned(names, CHANGELOG.read_text())] == []


@pytest.mark.parametrize(
    ("line", "entry"),
    [
        ("command swarm hosts paint: --red", "`swarm hosts paint`"),
        ("command swarm crawl: --depth --red", "`swarm crawl --red`"),
        ("variables swarm-worker: SWARM_RED", "`SWARM_RED` of `swarm-worker`"),
        ("route GET /v1/red", "`GET /v1/red`"),
        ("python swarm.client.Client.paint", "`Client.paint`"),
        ("python swarm.client.Client: url red", "`Client.red`"),
        ("parameters swarm.crawl: each red", "`crawl(red=)`"),
    ],
)
def test_a_missing_name_needs_its_own_entry(line, entry):
    [names] = find_missing(line)

    assert is_mentioned(names, f"- Replace {entry}.")
    assert not is_mentioned(names, "- Use `swarm crawl`, `Client` and `swarm-worker`.\n- Use `red` and `--red`.")
