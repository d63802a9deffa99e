"""Aliases that keep released names working after a module moves or a name changes.

``import swarm.door_client`` returns the ``swarm.door.client`` module itself. An import hook applies the two tables
below. An alias imports nothing until it is used.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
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
    "rendezvous.chain.judge": "rendezvous.chain.failed_batches",
    "rendezvous.chain.logs": "rendezvous.chain.contract",
    "rendezvous.chain.sender": "rendezvous.chain.outbox",
    "rendezvous.channel_commands": "rendezvous.commands.channel",
    "rendezvous.collect": "rendezvous.store.collect",
    "rendezvous.command": "rendezvous.commands.base",
    "rendezvous.contract_commands": "rendezvous.commands.contract",
    "rendezvous.copies": "rendezvous.store.copies",
    "rendezvous.door": "rendezvous.api",
    "rendezvous.door.account": "rendezvous.api.requester.account",
    "rendezvous.door.admin": "rendezvous.api.operator.admin",
    "rendezvous.door.app": "rendezvous.api.app",
    "rendezvous.door.assigner": "rendezvous.api.dispatch.waker",
    "rendezvous.door.auth": "rendezvous.api.http.auth",
    "rendezvous.door.call": "rendezvous.api.http.request",
    "rendezvous.door.calls": "rendezvous.api.worker.leases",
    "rendezvous.door.client_faults": "rendezvous.api.http.client_errors",
    "rendezvous.door.content": "rendezvous.api.requester.content",
    "rendezvous.door.conversation": "rendezvous.api.worker.poll",
    "rendezvous.door.crawl": "rendezvous.api.dispatch.links",
    "rendezvous.door.docs_page": "rendezvous.api.spec.docs_page",
    "rendezvous.door.enrol": "rendezvous.api.worker.enrol",
    "rendezvous.door.envelope": "rendezvous.api.http.envelope",
    "rendezvous.door.events": "rendezvous.api.requester.events",
    "rendezvous.door.examples": "rendezvous.api.spec.examples",
    "rendezvous.door.exposition": "rendezvous.api.exposition",
    "rendezvous.door.fields": "rendezvous.api.requester.fields",
    "rendezvous.door.ipfs_rpc": "rendezvous.api.worker.ipfs_rpc",
    "rendezvous.door.key_directory": "rendezvous.api.key_directory",
    "rendezvous.door.limits": "rendezvous.api.http.rate_limit",
    "rendezvous.door.metrics": "rendezvous.api.metrics",
    "rendezvous.door.metrics_site": "rendezvous.api.metrics_server",
    "rendezvous.door.notify": "rendezvous.api.dispatch.notify",
    "rendezvous.door.numbers": "rendezvous.api.http.integers",
    "rendezvous.door.openapi": "rendezvous.api.spec.openapi",
    "rendezvous.door.pacer": "rendezvous.api.dispatch.waker",
    "rendezvous.door.paces": "rendezvous.api.dispatch.crawl_delay",
    "rendezvous.door.pages": "rendezvous.api.pages",
    "rendezvous.door.policy": "rendezvous.api.operator.policy",
    "rendezvous.door.protocol": "rendezvous.api.http.protocol",
    "rendezvous.door.queue": "rendezvous.api.requester.queue",
    "rendezvous.door.readiness": "rendezvous.api.readiness",
    "rendezvous.door.receipt": "rendezvous.api.requester.receipt",
    "rendezvous.door.refusals": "rendezvous.api.spec.error_codes",
    "rendezvous.door.resources": "rendezvous.api.resources",
    "rendezvous.door.robots": "rendezvous.api.worker.robots",
    "rendezvous.door.routes": "rendezvous.api.routes",
    "rendezvous.door.rules": "rendezvous.api.operator.rules",
    "rendezvous.door.schedules": "rendezvous.api.requester.schedules",
    "rendezvous.door.session": "rendezvous.api.dispatch.sessions",
    "rendezvous.door.signing_keys": "rendezvous.api.worker.signing_keys",
    "rendezvous.door.site": "rendezvous.api.bootstrap",
    "rendezvous.door.spot_checks": "rendezvous.api.dispatch.spot_checks",
    "rendezvous.door.standing": "rendezvous.api.worker.diagnostics",
    "rendezvous.door.status": "rendezvous.api.operator.status",
    "rendezvous.door.storable": "rendezvous.api.http.storable",
    "rendezvous.door.strangers": "rendezvous.api.http.client_errors",
    "rendezvous.door.stream": "rendezvous.api.dispatch.event_buffer",
    "rendezvous.door.submit": "rendezvous.api.requester.submit",
    "rendezvous.door.tasks": "rendezvous.api.requester.tasks",
    "rendezvous.door.turns": "rendezvous.api.dispatch.poll",
    "rendezvous.door.verify": "rendezvous.api.dispatch.verify",
    "rendezvous.door.vouchers": "rendezvous.api.dispatch.vouchers",
    "rendezvous.door.waker": "rendezvous.api.dispatch.waker",
    "rendezvous.door.workers": "rendezvous.api.operator.workers",
    "rendezvous.help": "rendezvous.commands.help",
    "rendezvous.ledger.act_ops": "rendezvous.ledger.models.admin_ops",
    "rendezvous.ledger.acts": "rendezvous.ledger.admin",
    "rendezvous.ledger.admin_ops": "rendezvous.ledger.models.admin_ops",
    "rendezvous.ledger.allowances": "rendezvous.money.allowances",
    "rendezvous.ledger.archive": "rendezvous.ledger.tasks.archive",
    "rendezvous.ledger.audit_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channel_queries": "rendezvous.money.reader",
    "rendezvous.ledger.channels": "rendezvous.money.channels",
    "rendezvous.ledger.claim": "rendezvous.ledger.tasks.claim",
    "rendezvous.ledger.clock": "rendezvous.ledger.sweep",
    "rendezvous.ledger.contexts": "rendezvous.ledger.state.rules",
    "rendezvous.ledger.crawl": "rendezvous.ledger.jobs.crawl",
    "rendezvous.ledger.crawl_traps": "rendezvous.ledger.jobs.deprecated_traps",
    "rendezvous.ledger.crawl_views": "rendezvous.ledger.readers.crawls",
    "rendezvous.ledger.endings": "rendezvous.ledger.tasks.failures",
    "rendezvous.ledger.engine": "rendezvous.ledger.db.engine",
    "rendezvous.ledger.event_delivery": "rendezvous.ledger.cluster.event_delivery",
    "rendezvous.ledger.faults": "rendezvous.ledger.db.errors",
    "rendezvous.ledger.fields": "rendezvous.ledger.jobs.field_stats",
    "rendezvous.ledger.grants": "rendezvous.ledger.tasks.claim",
    "rendezvous.ledger.guards": "rendezvous.ledger.tasks.assignee",
    "rendezvous.ledger.hooks": "rendezvous.ledger.state.hooks",
    "rendezvous.ledger.job_reader": "rendezvous.ledger.readers.jobs",
    "rendezvous.ledger.ledger_time": "rendezvous.ledger.cluster.clock",
    "rendezvous.ledger.lines": "rendezvous.ledger.state.hosts",
    "rendezvous.ledger.live": "rendezvous.ledger.state.live_workers",
    "rendezvous.ledger.memory": "rendezvous.ledger.state.live_workers",
    "rendezvous.ledger.migrate": "rendezvous.ledger.db.migrate",
    "rendezvous.ledger.money": "rendezvous.money.hooks",
    "rendezvous.ledger.money_ops": "rendezvous.money.ops",
    "rendezvous.ledger.money_queries": "rendezvous.money.reader",
    "rendezvous.ledger.money_reader": "rendezvous.money.reader",
    "rendezvous.ledger.money_tables": "rendezvous.ledger.db.money_tables",
    "rendezvous.ledger.neighbours": "rendezvous.ledger.cluster.election",
    "rendezvous.ledger.ops": "rendezvous.ledger.models.ops",
    "rendezvous.ledger.pace": "rendezvous.ledger.state.hosts",
    "rendezvous.ledger.paces": "rendezvous.ledger.state.hosts",
    "rendezvous.ledger.people": "rendezvous.ledger.accounts",
    "rendezvous.ledger.pipeline": "rendezvous.ledger.db.pipeline",
    "rendezvous.ledger.postgres": "rendezvous.ledger.db.postgres",
    "rendezvous.ledger.queries": "rendezvous.ledger.reader",
    "rendezvous.ledger.reading": "rendezvous.ledger.db.reading",
    "rendezvous.ledger.ready": "rendezvous.ledger.tasks.scheduler",
    "rendezvous.ledger.records": "rendezvous.ledger.tasks.quarantine",
    "rendezvous.ledger.refutations": "rendezvous.ledger.tasks.spot_checks",
    "rendezvous.ledger.requests": "rendezvous.ledger.tasks.request_options",
    "rendezvous.ledger.result_reader": "rendezvous.ledger.readers.results",
    "rendezvous.ledger.roots": "rendezvous.ledger.cluster.registry",
    "rendezvous.ledger.rows": "rendezvous.ledger.models.rows",
    "rendezvous.ledger.rule_reader": "rendezvous.ledger.readers.rules",
    "rendezvous.ledger.rules": "rendezvous.ledger.state.rules",
    "rendezvous.ledger.schedule_reader": "rendezvous.ledger.readers.schedules",
    "rendezvous.ledger.schedule_tables": "rendezvous.ledger.db.schedule_tables",
    "rendezvous.ledger.schedules": "rendezvous.ledger.jobs.schedules",
    "rendezvous.ledger.schema": "rendezvous.ledger.db.schema",
    "rendezvous.ledger.shared_pace": "rendezvous.ledger.state.shared_rate_limit",
    "rendezvous.ledger.site_reader": "rendezvous.ledger.readers.hosts",
    "rendezvous.ledger.slow_hosts": "rendezvous.ledger.tasks.slow_hosts",
    "rendezvous.ledger.slowness": "rendezvous.ledger.tasks.slow_hosts",
    "rendezvous.ledger.standing": "rendezvous.ledger.state.rules",
    "rendezvous.ledger.submit": "rendezvous.ledger.tasks.submit",
    "rendezvous.ledger.tables": "rendezvous.ledger.db.tables",
    "rendezvous.ledger.task_reader": "rendezvous.ledger.readers.tasks",
    "rendezvous.ledger.telling": "rendezvous.ledger.cluster.event_delivery",
    "rendezvous.ledger.transaction": "rendezvous.ledger.state.transaction",
    "rendezvous.ledger.transitions": "rendezvous.ledger.core",
    "rendezvous.ledger.turns": "rendezvous.ledger.tasks.report",
    "rendezvous.ledger.unit": "rendezvous.ledger.state.transaction",
    "rendezvous.ledger.values": "rendezvous.ledger.models.base",
    "rendezvous.ledger.views": "rendezvous.ledger.models.views",
    "rendezvous.ledger.why": "rendezvous.ledger.tasks.explain",
    "rendezvous.ledger.worker_reader": "rendezvous.ledger.readers.workers",
    "rendezvous.ledger.writer": "rendezvous.ledger.db.writer",
    "rendezvous.ledger_commands": "rendezvous.commands.ledger",
    "rendezvous.money.tables": "rendezvous.ledger.db.money_tables",
    "rendezvous.money_commands": "rendezvous.commands.money",
    "rendezvous.operate": "rendezvous.commands.operate",
    "rendezvous.outages": "rendezvous.robots_outages",
    "rendezvous.policy.contexts": "rendezvous.policy.affinity",
    "rendezvous.policy.pacing": "rendezvous.policy.rate_limit",
    "rendezvous.policy.records": "rendezvous.policy.quarantine",
    "rendezvous.policy.slowness": "rendezvous.policy.slow_hosts",
    "rendezvous.room": "rendezvous.store.when_full",
    "rendezvous.shared": "rendezvous.cache",
    "rendezvous.store.room": "rendezvous.store.when_full",
    "rendezvous.succession": "rendezvous.failover",
    "rendezvous.together": "rendezvous.wiring",
    "rendezvous.watch": "rendezvous.alerts.watch",
    "rendezvous.webhook": "rendezvous.alerts.webhook",
    "swarm.amounts": "swarm.eth.amounts",
    "swarm.begun": "swarm.resume",
    "swarm.bind": "swarm.net.bind",
    "swarm.blocks": "swarm.storage.blocks",
    "swarm.certificates": "swarm.net.certificates",
    "swarm.chain_reader": "swarm.eth.chain_reader",
    "swarm.cli.change": "swarm.cli.cancel_retry",
    "swarm.cli.columns": "swarm.outputs.columns",
    "swarm.cli.csv_file": "swarm.outputs.csv_file",
    "swarm.cli.extraction": "swarm.cli.options.extraction",
    "swarm.cli.look": "swarm.cli.status",
    "swarm.cli.outfile": "swarm.outputs.outfile",
    "swarm.cli.profile": "swarm.profile",
    "swarm.cli.requests": "swarm.cli.options.requests",
    "swarm.cli.rules": "swarm.cli.crawl_rules",
    "swarm.cli.saving": "swarm.cli.options.output",
    "swarm.cli.sources": "swarm.cli.options.sources",
    "swarm.command_line": "swarm.process.command_line",
    "swarm.content.earlier": "swarm.content.previous",
    "swarm.content.encodings": "swarm.extract.encodings",
    "swarm.content.fields": "swarm.extract.fields",
    "swarm.content.found": "swarm.content.outlinks",
    "swarm.content.hints": "swarm.extract.hints",
    "swarm.content.html_tree": "swarm.extract.html_tree",
    "swarm.content.links": "swarm.extract.links",
    "swarm.content.mentions": "swarm.extract.mentions",
    "swarm.content.page_data": "swarm.extract.page_data",
    "swarm.content.parse": "swarm.extract.parse",
    "swarm.content.plain_text": "swarm.urls.plain_text",
    "swarm.content.required": "swarm.extract.required",
    "swarm.content.row_schema": "swarm.extract.row_schema",
    "swarm.content.scope": "swarm.urls.scope",
    "swarm.content.selectors": "swarm.extract.selectors",
    "swarm.content.url_list": "swarm.urls.lists",
    "swarm.content.url_table": "swarm.urls.tables",
    "swarm.content.urls": "swarm.urls.canonical",
    "swarm.content.values": "swarm.extract.values",
    "swarm.content.xml_tree": "swarm.extract.xml_tree",
    "swarm.content.xpath": "swarm.extract.xpath",
    "swarm.doctor.door": "swarm.doctor.connectivity",
    "swarm.doctor.standing": "swarm.doctor.eligibility",
    "swarm.door": "swarm.api",
    "swarm.door.address": "swarm.api.address",
    "swarm.door.calls": "swarm.api.calls",
    "swarm.door.client": "swarm.api.client",
    "swarm.door.http": "swarm.api.http",
    "swarm.door.member": "swarm.api.enrolment",
    "swarm.door.membership": "swarm.api.credentials",
    "swarm.door.session": "swarm.api.session",
    "swarm.door_address": "swarm.api.address",
    "swarm.door_calls": "swarm.api.calls",
    "swarm.door_client": "swarm.api.client",
    "swarm.door_member": "swarm.api.enrolment",
    "swarm.door_session": "swarm.api.session",
    "swarm.gas": "swarm.eth.gas",
    "swarm.groups": "swarm.process.exception_groups",
    "swarm.identity": "swarm.protocol.identity",
    "swarm.ipfs": "swarm.storage.ipfs",
    "swarm.json_rpc": "swarm.eth.json_rpc",
    "swarm.lean": "swarm.process.fast_import",
    "swarm.membership": "swarm.api.credentials",
    "swarm.mined": "swarm.eth.confirmations",
    "swarm.peer.dht": "swarm.peer.discovery",
    "swarm.peer.finder": "swarm.peer.block_finder",
    "swarm.peer.hardened": "swarm.peer.patches.host",
    "swarm.peer.hardened_dht": "swarm.peer.patches.dht",
    "swarm.peer.hardened_peerstore": "swarm.peer.patches.peerstore",
    "swarm.peer.hardened_pubsub": "swarm.peer.patches.pubsub",
    "swarm.peer.pace": "swarm.peer.rate_limit",
    "swarm.peer.search": "swarm.peer.root_search",
    "swarm.queue.door": "swarm.queue.api_queue",
    "swarm.queue.pace": "swarm.queue.rate_limit",
    "swarm.reasons": "swarm.net.error_text",
    "swarm.receipts": "swarm.protocol.receipts",
    "swarm.results": "swarm.api.results",
    "swarm.schedule_wire": "swarm.protocol.schedules",
    "swarm.schedules": "swarm.api.schedules",
    "swarm.signing": "swarm.protocol.signing",
    "swarm.small_blocks": "swarm.storage.small_blocks",
    "swarm.submissions": "swarm.api.submissions",
    "swarm.supervisor": "swarm.process.sd_notify",
    "swarm.turn_wire": "swarm.protocol.poll",
    "swarm.vouchers": "swarm.eth.vouchers",
    "swarm.words": "swarm.eth.abi",
    "swarm.worker.batches": "swarm.worker.outbox.batches",
    "swarm.worker.block_sender": "swarm.worker.outbox.block_sender",
    "swarm.worker.channel_watch": "swarm.worker.payments.channel_watch",
    "swarm.worker.choose": "swarm.worker.leasing.offers",
    "swarm.worker.earnings": "swarm.worker.payments.earnings",
    "swarm.worker.effects": "swarm.worker.leasing.effects",
    "swarm.worker.hear": "swarm.worker.listen",
    "swarm.worker.held": "swarm.worker.leasing.lease_table",
    "swarm.worker.ipfs_address": "swarm.worker.outbox.ipfs_address",
    "swarm.worker.join": "swarm.worker.p2p",
    "swarm.worker.journal": "swarm.worker.outbox.journal",
    "swarm.worker.leases": "swarm.worker.leasing.executions",
    "swarm.worker.leave": "swarm.worker.leasing.shutdown",
    "swarm.worker.promises": "swarm.worker.payments.voucher_checks",
    "swarm.worker.records": "swarm.worker.outbox.records",
    "swarm.worker.reports": "swarm.worker.leasing.reports",
    "swarm.worker.sign": "swarm.worker.payments.sign",
    "swarm.worker.sqlite_file": "swarm.storage.sqlite_file",
    "swarm.worker.storage": "swarm.worker.outbox.storage",
    "swarm.worker.talk": "swarm.worker.leasing.poll",
    "swarm.worker.tell": "swarm.worker.notices",
    "swarm.worker.turns": "swarm.worker.leasing.state_machine",
    "swarm.worker.upload": "swarm.worker.outbox.upload",
    "swarm.worker.voucher_book": "swarm.worker.payments.voucher_store",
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
    "rendezvous.chain.escrow:balance_call": "swarm.eth.calldata:balance_call",
    "rendezvous.chain.escrow:channel_call": "swarm.eth.calldata:channel_call",
    "rendezvous.chain.escrow:task_call": "swarm.eth.calldata:task_call",
    "rendezvous.chain.outbox:BATCH_MOST": "rendezvous.chain.compose:BATCH_MOST",
    "rendezvous.chain.rpc:RpcClient": "rendezvous.chain.rpc:Rpc",
    "rendezvous.chain.rpc:shown_url": "swarm.eth.json_rpc:redact_url",
    "rendezvous.chain.sender:SignedTransaction": "rendezvous.chain.keys:SignedTransaction",
    "rendezvous.chain.sender:Signer": "rendezvous.chain.keys:LocalSigner",
    "rendezvous.door.admin:act_view": "rendezvous.api.operator.admin:operation_view",
    "rendezvous.door.admin:operation_view(act)": "operation",
    "rendezvous.door.assigner:Assigner.wake": "wake_all",
    "rendezvous.door.openapi:docs_page": "rendezvous.api.spec.docs_page:docs_page",
    "rendezvous.door.pacer:Pacer": "rendezvous.api.dispatch.waker:Waker",
    "rendezvous.door.pacer:Waker.hungry": "look",
    "rendezvous.door.policy:ApartCall": "rendezvous.api.operator.admin:ApartCall",
    "rendezvous.door.policy:ApartView": "rendezvous.api.operator.admin:ApartView",
    "rendezvous.door.policy:apart": "rendezvous.api.operator.admin:apart",
    "rendezvous.door.resources:Door.pacer": "waker",
    "rendezvous.door.robots:HostPaces": "rendezvous.api.dispatch.crawl_delay:HostPaces",
    "rendezvous.door.session:session": "rendezvous.api.worker.poll:session",
    "rendezvous.door.site:settings": "rendezvous.api.pages:settings",
    "rendezvous.door.strangers:quieten_strangers": "rendezvous.api.http.client_errors:quieten_client_faults",
    "rendezvous.door.stream:events": "rendezvous.api.requester.events:events",
    "rendezvous.door.vouchers:Vouchers.adopt(told)": "signed",
    "rendezvous.door.workers:hear_of_elsewhere": "rendezvous.api.operator.workers:note_workers_elsewhere",
    "rendezvous.fleet:Fleet.hear_of": "note_elsewhere",
    "rendezvous.fleet:Fleet.heard": "took_turn",
    "rendezvous.ledger.act_ops:ActView": "rendezvous.ledger.models.admin_ops:OperationView",
    "rendezvous.ledger.clock:forget": "rendezvous.ledger.tasks.archive:forget",
    "rendezvous.ledger.crawl:LeftOut": "rendezvous.ledger.jobs.deprecated_traps:LeftOut",
    "rendezvous.ledger.hooks:MoneyPackage": "rendezvous.ledger.state.transaction:MoneyPackage",
    "rendezvous.ledger.hooks:load_money": "rendezvous.ledger.state.transaction:load_money",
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
    "rendezvous.ledger.money_tables:receipts": "rendezvous.ledger.db.tables:receipts",
    "rendezvous.ledger.ops:Admit": "rendezvous.ledger.models.admin_ops:Admit",
    "rendezvous.ledger.ops:AllowanceView": "rendezvous.ledger.models.admin_ops:AllowanceView",
    "rendezvous.ledger.ops:ApprovalView": "rendezvous.ledger.models.admin_ops:ApprovalView",
    "rendezvous.ledger.ops:ApproveVersion": "rendezvous.ledger.models.admin_ops:ApproveVersion",
    "rendezvous.ledger.ops:Enrol": "rendezvous.ledger.models.admin_ops:Enrol",
    "rendezvous.ledger.ops:FailByHand": "rendezvous.ledger.models.admin_ops:FailByHand",
    "rendezvous.ledger.ops:KeepApart": "rendezvous.ledger.models.admin_ops:KeepApart",
    "rendezvous.ledger.ops:LiftQuarantine": "rendezvous.ledger.models.admin_ops:LiftQuarantine",
    "rendezvous.ledger.ops:OperationView": "rendezvous.ledger.models.admin_ops:OperationView",
    "rendezvous.ledger.ops:Pause": "rendezvous.ledger.models.admin_ops:Pause",
    "rendezvous.ledger.ops:ProfileView": "rendezvous.ledger.models.admin_ops:ProfileView",
    "rendezvous.ledger.ops:PutInvite": "rendezvous.ledger.models.admin_ops:PutInvite",
    "rendezvous.ledger.ops:PutKey": "rendezvous.ledger.models.admin_ops:PutKey",
    "rendezvous.ledger.ops:Quarantine": "rendezvous.ledger.models.admin_ops:Quarantine",
    "rendezvous.ledger.ops:QuarantineCounts": "rendezvous.ledger.models.admin_ops:QuarantineCounts",
    "rendezvous.ledger.ops:QuarantineView": "rendezvous.ledger.models.admin_ops:QuarantineView",
    "rendezvous.ledger.ops:Resume": "rendezvous.ledger.models.admin_ops:Resume",
    "rendezvous.ledger.ops:Revoke": "rendezvous.ledger.models.admin_ops:Revoke",
    "rendezvous.ledger.ops:Revoked": "rendezvous.ledger.models.admin_ops:Revoked",
    "rendezvous.ledger.ops:SetAllowance": "rendezvous.ledger.models.admin_ops:SetAllowance",
    "rendezvous.ledger.ops:TakeBack": "rendezvous.ledger.models.admin_ops:TakeBack",
    "rendezvous.ledger.ops:UseLoginLink": "rendezvous.ledger.models.admin_ops:UseLoginLink",
    "rendezvous.ledger.ops:VersionRate": "rendezvous.ledger.models.admin_ops:VersionRate",
    "rendezvous.ledger.progress:follow": "rendezvous.sampler:sample_progress",
    "rendezvous.ledger.requests:cancel": "rendezvous.ledger.admin:cancel",
    "rendezvous.ledger.requests:replay": "rendezvous.ledger.admin:replay",
    "rendezvous.ledger.rules:note": "rendezvous.ledger.state.audit_log:note",
    "rendezvous.ledger.shared_pace:Tokens.want(taken)": "asks",
    "rendezvous.ledger.slowness:BELIEVED_S": "rendezvous.ledger.tasks.slow_hosts:OTHER_WORK_TTL_S",
    "rendezvous.ledger.telling:EventDelivery.__init__(told)": "delivered",
    "rendezvous.ledger.telling:Telling": "rendezvous.ledger.cluster.event_delivery:EventDelivery",
    "rendezvous.ledger.views:LEAST_LIFE_S": "rendezvous.ledger.models.views:LEAST_EXPIRY_S",
    "rendezvous.ledger.writer:WriterConnection": "rendezvous.ledger.db.writer:Writer",
    "rendezvous.money.reader:MoneyReader.audited_intents": "carried_intents",
    "rendezvous.peer_thread:PeerThread.believe": "trust",
    "rendezvous.policy.eligibility:Facts": "rendezvous.policy.eligibility:WorkerFacts",
    "rendezvous.room:make_room": "rendezvous.store.when_full:free_when_full",
    "swarm.cli.submit:read_urls": "swarm.legacy:read_urls",
    "swarm.content.parse:extract(html)": "page",
    "swarm.eth.chain_reader:redeem_batch_data": "swarm.eth.calldata:redeem_batch_data",
    "swarm.eth.chain_reader:redeem_data": "swarm.eth.calldata:redeem_data",
    "swarm.eth.chain_reader:release_data": "swarm.eth.calldata:release_data",
    "swarm.peer.hardened:HardenedGossipSub": "swarm.peer.patches.pubsub:HardenedGossipSub",
    "swarm.peer.hardened:HardenedPubsub": "swarm.peer.patches.pubsub:HardenedPubsub",
    "swarm.peer.hardened:MESH_PROTOCOL": "swarm.peer.patches.pubsub:MESH_PROTOCOL",
    "swarm.peer.hardened:build_pubsub": "swarm.peer.patches.pubsub:build_pubsub",
    "swarm.outputs.database:quoted": "swarm.outputs.identifiers:quote_identifier",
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
                setattr(owner, name, _alias_keyword(vars(owner).get(name) or getattr(owner, name), keyword, new))
            elif parents:
                setattr(owner, name, _MemberAlias(new))
            else:
                names[name] = new
        _alias_names(module, names)


class _MemberAlias:
    """A descriptor that forwards to another member, including a subclass's override of it."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner if instance is None else instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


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
    if hasattr(module, "__all__"):
        vars(module)["__all__"] = [*module.__all__, *names]  # for ``from module import *``


def _alias_keyword(function: Any, old: str, new: str) -> Any:
    if isinstance(function, classmethod | staticmethod):
        return type(function)(_alias_keyword(function.__func__, old, new))

    @wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if old in kwargs:
            kwargs[new] = kwargs.pop(old)  # the old name wins, because attrs.evolve() passes both
        return function(*args, **kwargs)

    vars(wrapper)["renamed_keywords"] = {**getattr(function, "renamed_keywords", {}), old: new}
    return wrapper
