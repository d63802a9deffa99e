"""Aliases that keep released names working after a module moves or a name changes.

``import swarm.door_client`` returns the ``swarm.door.client`` module itself. An import hook applies the two tables
below. An alias imports nothing until it is used.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import reduce, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

__all__ = ["MOVED", "RENAMED", "find_moved_modules"]

#: Old module → new module. Never reuse an old path for something else.
MOVED: Final = {
    "rendezvous.chain.compare": "rendezvous.chain.audit",
    "rendezvous.chain.logs": "rendezvous.chain.contract",
    "rendezvous.chain.sender": "rendezvous.chain.outbox",
    "rendezvous.channel_commands": "rendezvous.commands.channel",
    "rendezvous.collect": "rendezvous.store.collect",
    "rendezvous.command": "rendezvous.commands.base",
    "rendezvous.contract_commands": "rendezvous.commands.contract",
    "rendezvous.copies": "rendezvous.store.copies",
    "rendezvous.help": "rendezvous.commands.help",
    "rendezvous.door.assigner": "rendezvous.door.waker",
    "rendezvous.door.pacer": "rendezvous.door.waker",
    "rendezvous.door.strangers": "rendezvous.door.client_faults",
    "rendezvous.ledger.act_ops": "rendezvous.ledger.admin_ops",
    "rendezvous.ledger.acts": "rendezvous.ledger.admin",
    "rendezvous.ledger.allowances": "rendezvous.money.allowances",
    "rendezvous.ledger.audit_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channel_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channels": "rendezvous.money.channels",
    "rendezvous.ledger.memory": "rendezvous.ledger.live",
    "rendezvous.ledger.money": "rendezvous.money.hooks",
    "rendezvous.ledger.money_ops": "rendezvous.money.ops",
    "rendezvous.ledger.money_queries": "rendezvous.money.reader",
    "rendezvous.ledger.money_reader": "rendezvous.money.reader",
    "rendezvous.ledger.paces": "rendezvous.ledger.pace",
    "rendezvous.ledger.queries": "rendezvous.ledger.reader",
    "rendezvous.ledger.slowness": "rendezvous.ledger.slow_hosts",
    "rendezvous.ledger.telling": "rendezvous.ledger.event_delivery",
    "rendezvous.ledger.transitions": "rendezvous.ledger.core",
    "rendezvous.ledger_commands": "rendezvous.commands.ledger",
    "rendezvous.money.tables": "rendezvous.ledger.money_tables",
    "rendezvous.money_commands": "rendezvous.commands.money",
    "rendezvous.operate": "rendezvous.commands.operate",
    "rendezvous.policy.slowness": "rendezvous.policy.slow_hosts",
    "rendezvous.room": "rendezvous.store.when_full",
    "rendezvous.store.room": "rendezvous.store.when_full",
    "rendezvous.together": "rendezvous.wiring",
    "rendezvous.watch": "rendezvous.alerts.watch",
    "rendezvous.webhook": "rendezvous.alerts.webhook",
    "swarm.cli.columns": "swarm.outputs.columns",
    "swarm.cli.csv_file": "swarm.outputs.csv_file",
    "swarm.cli.outfile": "swarm.outputs.outfile",
    "swarm.cli.profile": "swarm.profile",
    "swarm.door_address": "swarm.door.address",
    "swarm.door_calls": "swarm.door.calls",
    "swarm.door_client": "swarm.door.client",
    "swarm.door_member": "swarm.door.member",
    "swarm.door_session": "swarm.door.session",
    "swarm.membership": "swarm.door.membership",
    "swarm.worker.hear": "swarm.worker.listen",
    "swarm.worker.tell": "swarm.worker.notices",
}
#: Old name → new name, in one of three forms:
#:
#: - ``"module:name": "module:name"`` for a function, class or constant;
#: - ``"module:Class.member": "member"`` for a method or attribute;
#: - ``"module:function(keyword)": "keyword"`` for a parameter, also of ``Class.method`` or ``Class.__init__``.
RENAMED: Final = {
    "swarm.content.parse:extract(html)": "page",
    "rendezvous.door.strangers:quieten_strangers": "rendezvous.door.client_faults:quieten_client_faults",
    "rendezvous.ledger.act_ops:ActView": "rendezvous.ledger.admin_ops:OperationView",
    "rendezvous.ledger.crawl:LeftOut": "rendezvous.ledger.crawl_traps:LeftOut",
    "rendezvous.ledger.slowness:BELIEVED_S": "rendezvous.ledger.slow_hosts:OTHER_WORK_TTL_S",
    "rendezvous.ledger.telling:Telling": "rendezvous.ledger.event_delivery:EventDelivery",
    "rendezvous.room:make_room": "rendezvous.store.when_full:free_when_full",
    "swarm.worker.hear:hear": "swarm.worker.listen:listen",
    "swarm.worker.tell:tell_idle": "swarm.worker.notices:log_idle",
    "swarm.worker.tell:tell_joined": "swarm.worker.notices:print_joined",
}


def find_moved_modules() -> None:
    """Install the import hook, once.

    It goes first: otherwise the standard finder would load the submodules of a moved package a second time.
    """
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Finder(MOVED, RENAMED))


class _Finder:
    """The import hook for moved modules and for modules that have aliases."""

    def __init__(self, moved: dict[str, str], renamed: dict[str, str]) -> None:
        self._moved = moved
        self._aliases: dict[str, dict[str, str]] = {}
        for old, new in renamed.items():
            module, _, name = old.partition(":")
            self._aliases.setdefault(moved.get(module, module), {})[name] = new

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader: Any
        if fullname in self._moved:
            loader = _MovedLoader(self._moved[fullname])
            return ModuleSpec(fullname, loader)
        if fullname in self._aliases:
            for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
                if (spec := finder.find_spec(fullname, path, target)) is not None:
                    loader = _AliasLoader(spec.loader, self._aliases[fullname])
                    spec.loader = loader
                    return spec
        return None


class _MovedLoader:
    """A loader that substitutes a module's successor."""

    def __init__(self, successor: str) -> None:
        self._successor = successor

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._successor)


class _AliasLoader:
    """A wrapper of a module's real loader that adds the aliases after the module has run."""

    def __init__(self, loader: Any, aliases: dict[str, str]) -> None:
        self._loader = loader
        self._aliases = aliases

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        names = {}
        for old, new in self._aliases.items():
            path, _, keyword = old.removesuffix(")").partition("(")
            *parents, name = path.split(".")
            owner = reduce(getattr, parents, module)
            if keyword:
                setattr(owner, name, _alias_keyword(getattr(owner, name), keyword, new))
            elif parents:
                setattr(owner, name, _MemberAlias(new))
            else:
                names[name] = new
        _alias_names(module, names)


class _MemberAlias:
    """A descriptor that reads another member, including a subclass's override of it."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner if instance is None else instance, self._name)


def _alias_names(module: ModuleType, names: dict[str, str]) -> None:
    fallback = vars(module).get("__getattr__")

    def resolve(name: str) -> Any:
        if name in names:
            from pkgutil import resolve_name

            return resolve_name(names[name])
        if fallback is not None:
            return fallback(name)
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    vars(module)["__getattr__"] = resolve


def _alias_keyword(function: Callable[..., Any], old: str, new: str) -> Callable[..., Any]:
    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        renamed = {new: kwargs.pop(old)} if old in kwargs else {}
        return function(*args, **kwargs, **renamed)

    vars(wrapper)["renamed_keywords"] = {**getattr(function, "renamed_keywords", {}), old: new}
    return wrapper
