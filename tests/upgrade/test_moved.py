"""Aliases for released names."""

from __future__ import annotations

import subprocess
import sys
from importlib import import_module
from importlib.machinery import PathFinder
from importlib.metadata import EntryPoint
from pathlib import Path
from pkgutil import resolve_name
from typing import Any

import attrs
import pytest
from structlog.testing import capture_logs

import rendezvous  # noqa: F401 - it installs the root's aliases
from swarm._compat.importer import MOVED, RENAMED, _Finder, find_moved_modules
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.executors.registry import GROUP, list_plugin_kinds, load_executors


@pytest.mark.slow
def test_old_module_path_imports_its_successor() -> None:
    for old, new in MOVED.items():
        module = import_module(old)
        assert module is import_module(new), old
        assert module.__name__ == new
        assert module.__spec__ is not None, old
        assert module.__spec__.name == new


def test_a_renamed_name_is_its_successor() -> None:
    for old, new in RENAMED.items():
        if ":" in new:
            assert resolve_name(old) is resolve_name(new), old


def test_the_hook_runs_before_the_standard_finder() -> None:
    find_moved_modules()  # a second call adds nothing
    for_root, for_swarm = [index for index, finder in enumerate(sys.meta_path) if isinstance(finder, _Finder)]
    assert for_root < for_swarm < sys.meta_path.index(PathFinder)


def test_a_moved_package_loads_once_and_keeps_its_old_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "new_shop").mkdir()
    (tmp_path / "new_shop" / "cart.py").write_text("class Cart:\n    def add(self, item): return item")
    moved = {"old_shop": "new_shop", "old_shop.cart": "new_shop.cart"}
    renamed = {
        "old_shop.cart:Basket": "new_shop.cart:Cart",
        "new_shop.cart:Cart.put": "add",
        "new_shop.cart:Cart.add(thing)": "item",
    }
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [_Finder(moved, renamed), *sys.meta_path])

    cart = import_module("old_shop.cart")

    assert cart is import_module("new_shop.cart")
    assert cart.Basket().put(thing="tea") == cart.Cart().add(item="tea") == "tea"
    assert not hasattr(cart, "Trolley")

    class LoudCart(cart.Cart):
        def put(self, item):
            return super().put(item).upper()

    assert LoudCart().add("tea") == LoudCart().put("tea") == "TEA"


def test_renamed_fields_and_class_methods_keep_working(tmp_path, monkeypatch):
    (tmp_path / "orders.py").write_text(
        "import attrs\n"
        "__all__ = ['Order']\n"
        "@attrs.define\n"
        "class Order:\n"
        "    limit: int\n"
        "    @classmethod\n"
        "    def create(cls, limit): return cls(limit)"
    )
    renamed = {f"orders:Order.{old}": "limit" for old in ("most", "__init__(most)", "create(most)")}
    renamed["orders:Purchase"] = "orders:Order"
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", [_Finder({}, renamed), *sys.meta_path])
    orders = import_module("orders")

    order = orders.Order(most=1).create(most=2)
    order.most += 1

    assert order.limit == 3
    assert attrs.evolve(order, most=4).limit == 4
    assert "Purchase" in orders.__all__


@pytest.mark.slow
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
    assert done.stdout.split() == ["rendezvous.commands.operate", "swarm.api.credentials"], done.stderr


@pytest.mark.slow
def test_every_old_module_imports_from_its_old_package() -> None:
    """Importing the full path would bind the name in the package, so this needs a fresh process."""
    lines = []
    for old, new in MOVED.items():
        package, _, name = old.rpartition(".")
        lines += [f"from {package} import {name} as module", f"if module.__name__ != {new!r}: print({old!r})"]
    done = subprocess.run([sys.executable, "-"], input="\n".join(lines), capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "output"),
    [(["swarm.cli.worker", "--help"], "Usage: swarm-worker"), (["swarm.executors.parser_process"], "")],
)
def test_an_old_module_runs_as_a_script(command: list[str], output: str) -> None:
    done = subprocess.run([sys.executable, "-m", *command], input="", capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(output)


def test_entry_points_of_an_earlier_installation_are_built_in() -> None:
    with capture_logs() as logs:
        executors = load_executors(plugins=[EntryPoint("fetch", "swarm.executors.fetch:Fetch", GROUP)])
    assert (logs, list_plugin_kinds(executors)) == ([], ())


def test_admin_operations_import_from_their_old_module() -> None:
    assert import_module("rendezvous.ledger.ops").PutKey is import_module("rendezvous.ledger.admin_ops").PutKey


def test_pubsub_builder_imports_from_its_old_module() -> None:
    old, new = (import_module(f"swarm.peer.{name}") for name in ("hardened", "hardened_pubsub"))
    assert old.build_pubsub is new.build_pubsub


def test_worker_reports_keep_their_positional_order() -> None:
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


def test_calls_written_for_the_first_release_work(tmp_path: Path) -> None:
    extract = resolve_name("swarm.content.parse:extract")
    rows = extract(html=b"<h1>Tea</h1>", charset=None, selectors={"title": "h1::text"}, base_url="https://a.example/")
    assert rows == [{"title": "Tea"}]

    (tmp_path / "urls.txt").write_text("# shops\nhttps://b.example\n")
    urls = resolve_name("swarm.cli.submit:read_urls")(["https://a.example", str(tmp_path / "urls.txt")])
    assert list(urls) == ["https://a.example/", "https://b.example/"]
