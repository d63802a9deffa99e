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
    "rendezvous.chain.alerts": "rendezvous.alerts.board",
    "rendezvous.chain.compare": "rendezvous.chain.audit",
    "rendezvous.chain.logs": "rendezvous.chain.contract",
    "rendezvous.chain.sender": "rendezvous.chain.outbox",
    "rendezvous.channel_commands": "rendezvous.commands.channel",
    "rendezvous.collect": "rendezvous.store.collect",
    "rendezvous.command": "rendezvous.commands.base",
    "rendezvous.contract_commands": "rendezvous.commands.contract",
    "rendezvous.copies": "rendezvous.store.copies",
    "rendezvous.door.assigner": "rendezvous.door.waker",
    "rendezvous.door.pacer": "rendezvous.door.waker",
    "rendezvous.door.strangers": "rendezvous.door.client_faults",
    "rendezvous.help": "rendezvous.commands.help",
    "rendezvous.ledger.act_ops": "rendezvous.ledger.admin_ops",
    "rendezvous.ledger.acts": "rendezvous.ledger.admin",
    "rendezvous.ledger.allowances": "rendezvous.money.allowances",
    "rendezvous.ledger.audit_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channel_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channels": "rendezvous.money.channels",
    "rendezvous.ledger.contexts": "rendezvous.ledger.rules",
    "rendezvous.ledger.grants": "rendezvous.ledger.claim",
    "rendezvous.ledger.lines": "rendezvous.ledger.pace",
    "rendezvous.ledger.memory": "rendezvous.ledger.live",
    "rendezvous.ledger.money": "rendezvous.money.hooks",
    "rendezvous.ledger.money_ops": "rendezvous.money.ops",
    "rendezvous.ledger.money_queries": "rendezvous.money.reader",
    "rendezvous.ledger.money_reader": "rendezvous.money.reader",
    "rendezvous.ledger.paces": "rendezvous.ledger.pace",
    "rendezvous.ledger.people": "rendezvous.ledger.accounts",
    "rendezvous.ledger.queries": "rendezvous.ledger.reader",
    "rendezvous.ledger.slowness": "rendezvous.ledger.slow_hosts",
    "rendezvous.ledger.standing": "rendezvous.ledger.rules",
    "rendezvous.ledger.telling": "rendezvous.ledger.event_delivery",
    "rendezvous.ledger.transitions": "rendezvous.ledger.core",
    "rendezvous.ledger.unit": "rendezvous.ledger.transaction",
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
    "rendezvous.announce:Announcer.__init__(audience)": "fleet",
    "rendezvous.announce:Audience": "rendezvous.fleet:Fleet",
    "rendezvous.chain.alerts:ALERT_AFTER_S": "rendezvous.chain.reconcile:ALERT_AFTER_S",
    "rendezvous.chain.audit:AUDIT_EVERY_S": "rendezvous.chain.reconcile:AUDIT_EVERY_S",
    "rendezvous.chain.compare:AuditReport.add": "count",
    "rendezvous.chain.compare:Tally": "rendezvous.chain.audit:AuditReport",
    "rendezvous.chain.compare:strangers": "rendezvous.chain.audit:unknown_tasks",
    "rendezvous.chain.outbox:BATCH_MOST": "rendezvous.chain.compose:BATCH_MOST",
    "rendezvous.chain.rpc:RpcClient": "rendezvous.chain.rpc:Rpc",
    "rendezvous.chain.sender:SignedTransaction": "rendezvous.chain.keys:SignedTransaction",
    "rendezvous.chain.sender:Signer": "rendezvous.chain.keys:LocalSigner",
    "rendezvous.door.admin:act_view": "rendezvous.door.admin:operation_view",
    "rendezvous.door.admin:operation_view(act)": "operation",
    "rendezvous.door.assigner:Assigner.wake": "wake_all",
    "rendezvous.door.openapi:docs_page": "rendezvous.door.docs_page:docs_page",
    "rendezvous.door.pacer:Pacer": "rendezvous.door.waker:Waker",
    "rendezvous.door.pacer:Waker.hungry": "look",
    "rendezvous.door.policy:ApartCall": "rendezvous.door.admin:ApartCall",
    "rendezvous.door.policy:ApartView": "rendezvous.door.admin:ApartView",
    "rendezvous.door.policy:apart": "rendezvous.door.admin:apart",
    "rendezvous.door.resources:Door.pacer": "waker",
    "rendezvous.door.robots:HostPaces": "rendezvous.door.paces:HostPaces",
    "rendezvous.door.session:session": "rendezvous.door.conversation:session",
    "rendezvous.door.site:settings": "rendezvous.door.pages:settings",
    "rendezvous.door.strangers:quieten_strangers": "rendezvous.door.client_faults:quieten_client_faults",
    "rendezvous.door.stream:events": "rendezvous.door.events:events",
    "rendezvous.door.vouchers:Vouchers.adopt(told)": "signed",
    "rendezvous.door.workers:hear_of_elsewhere": "rendezvous.door.workers:note_workers_elsewhere",
    "rendezvous.fleet:Fleet.hear_of": "note_elsewhere",
    "rendezvous.fleet:Fleet.heard": "took_turn",
    "rendezvous.ledger.act_ops:ActView": "rendezvous.ledger.admin_ops:OperationView",
    "rendezvous.ledger.clock:forget": "rendezvous.ledger.archive:forget",
    "rendezvous.ledger.crawl:LeftOut": "rendezvous.ledger.crawl_traps:LeftOut",
    "rendezvous.ledger.memory:Fleet.hear": "note_turn",
    "rendezvous.ledger.memory:Fleet.hear_of": "note_elsewhere",
    "rendezvous.ledger.money:CLAIM_S": "rendezvous.money.journal:CLAIM_S",
    "rendezvous.ledger.money:TRIES_MOST": "rendezvous.money.journal:TRIES_MOST",
    "rendezvous.ledger.money:add_intent": "rendezvous.money.journal:add_intent",
    "rendezvous.ledger.money:claim_sender": "rendezvous.money.journal:claim_sender",
    "rendezvous.ledger.money:record": "rendezvous.money.journal:record",
    "rendezvous.ledger.money:resume_sender": "rendezvous.money.journal:resume_sender",
    "rendezvous.ledger.money:retry_parked": "rendezvous.money.journal:retry_parked",
    "rendezvous.ledger.money_queries:QUEUED_MOST": "rendezvous.money.reader:INTENTS_MOST",
    "rendezvous.ledger.money_tables:receipts": "rendezvous.ledger.tables:receipts",
    "rendezvous.ledger.requests:cancel": "rendezvous.ledger.admin:cancel",
    "rendezvous.ledger.requests:replay": "rendezvous.ledger.admin:replay",
    "rendezvous.ledger.slowness:BELIEVED_S": "rendezvous.ledger.slow_hosts:OTHER_WORK_TTL_S",
    "rendezvous.ledger.telling:EventDelivery.__init__(told)": "delivered",
    "rendezvous.ledger.telling:Telling": "rendezvous.ledger.event_delivery:EventDelivery",
    "rendezvous.ledger.views:LEAST_LIFE_S": "rendezvous.ledger.views:LEAST_EXPIRY_S",
    "rendezvous.ledger.writer:WriterConnection": "rendezvous.ledger.writer:Writer",
    "rendezvous.money.reader:MoneyReader.audited_intents": "carried_intents",
    "rendezvous.peer_thread:PeerThread.believe": "trust",
    "rendezvous.policy.eligibility:Facts": "rendezvous.policy.eligibility:WorkerFacts",
    "rendezvous.room:make_room": "rendezvous.store.when_full:free_when_full",
    "swarm.cli.submit:read_urls": "swarm.legacy:read_urls",
    "swarm.content.parse:extract(html)": "page",
    "swarm.worker.choose:OfferBook.forget_heard_until": "forget_until",
    "swarm.worker.choose:OfferBook.hear": "announced",
    "swarm.worker.execute:execute(results)": "take",
    "swarm.worker.hear:hear": "swarm.worker.listen:listen",
    "swarm.worker.hear:listen(heard)": "announcements",
    "swarm.worker.join:Part.believe": "trust",
    "swarm.worker.promises:check_voucher(told)": "signed",
    "swarm.worker.tell:tell_idle": "swarm.worker.notices:log_idle",
    "swarm.worker.tell:tell_joined": "swarm.worker.notices:print_joined",
    "swarm.worker.turns:Turns.hear": "announced",
    "swarm.worker.upload:Uploads.retry": "run",
    "swarm.worker.upload:upload": "swarm.legacy:upload",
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
