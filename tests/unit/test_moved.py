"""Old names of modules go on working."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from typing import Any

import pytest

from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.moved import MOVED, RENAMED


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_an_old_name_gives_the_module_of_the_new_one(old: str, new: str) -> None:
    module = import_module(old)
    assert module is import_module(new)
    assert module.__name__ == new
    assert module.__spec__ is not None
    assert module.__spec__.name == new


@pytest.mark.parametrize("module", RENAMED)
def test_what_a_moved_module_calls_otherwise_has_its_old_name_there(module: str) -> None:
    moved = import_module(module)
    for old, new in RENAMED[module].items():
        assert getattr(moved, old) is getattr(moved, new)


def test_an_old_name_works_in_every_form_of_import() -> None:
    program = (
        "from swarm.door_client import DoorClient\n"
        "from rendezvous import operate\n"
        "import swarm.membership as membership\n"
        "import swarm.door.client\n"
        "assert swarm.door.client.DoorClient is DoorClient\n"
        "print(operate.__name__, membership.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.split() == ["rendezvous.commands.operate", "swarm.door.membership"], done.stderr


def test_what_operators_ask_can_be_imported_from_where_it_once_was() -> None:
    assert import_module("rendezvous.ledger.ops").PutKey is import_module("rendezvous.ledger.admin_ops").PutKey


def test_the_message_layer_can_be_imported_from_where_it_once_was() -> None:
    old, new = (import_module(f"swarm.peer.{name}") for name in ("hardened", "hardened_pubsub"))
    assert old.build_pubsub is new.build_pubsub


def test_what_a_worker_reports_is_named_by_its_task_first() -> None:
    from swarm.turn_wire import Done, Failed, Released

    assert Done("a task", 3, "a CID") == Done(task="a task", fence=3, cid="a CID")
    assert Failed("a task", 3, "timeout") == Failed(task="a task", fence=3, reason="timeout")
    assert Released("a task", 3) == Released(task="a task", fence=3)


@pytest.mark.parametrize(
    "fields",
    [
        {"reason": "timeout"},
        {"reason": "http_4xx", "detail": "gone"},
        {"reason": None, "detail": "cached"},
        {"reason": None, "detail": "", "took_s": 0},
        {"reason": "timeout", "detail": "no response", "took_s": 1.5},
        {"links": ContentRef("cid", 1)},
        {"links": None, "change": "gone"},
        {"links": None, "change": None, "taken_over": ("cid",), "answers": (), "reason": "timeout", "detail": "slow"},
    ],
)
def test_url_outcome_accepts_the_positional_order_of_both_releases(fields: dict[str, Any]) -> None:
    common: tuple[Any, ...] = ("https://shop.example/", None, 200, {}, None, None, None)
    assert UrlOutcome(*common, *fields.values()) == UrlOutcome(*common, **fields)
