"""The handler of each type of operation, and the order in which a group's operations run."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from rendezvous.ledger import (
    accounts,
    admin,
    core_limits,
    credit,
    new_start,
    progress,
    recovery,
    rollback,
    space,
    suspension,
    sweep,
    trust,
)
from rendezvous.ledger.cluster.timekeeper import ReadConfirmedTime, confirmed_time
from rendezvous.ledger.hooks import Handler, Handlers, Judges, LedgerHooks, one_by_one
from rendezvous.ledger.jobs import deletion, deliveries, inputs, open_jobs, schedules
from rendezvous.ledger.models import admin_ops, ops
from rendezvous.ledger.models.ops import Op
from rendezvous.ledger.payments import load_payment_handlers
from rendezvous.ledger.state import storage_limits
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks import archive
from rendezvous.ledger.tasks.claim import assign, build_poll_result, grant
from rendezvous.ledger.tasks.offers import ChooseOffers, choose_offers
from rendezvous.ledger.tasks.report import process_reports
from rendezvous.ledger.tasks.submit import submit
from swarm.errors import SwarmError
from swarm.model import TaskId


class Dispatcher:
    """Runs operations by type: payments, the early handlers, applications, job imports, and the late handlers.

    Only the early and late handlers are loaded before an operation needs them.
    """

    def __init__(self, hooks: Sequence[LedgerHooks]) -> None:
        self._hooks: Final = hooks
        self._early: Final = _build_early_handlers(hooks)
        self._late: Final = _build_late_handlers(hooks)
        self._handlers = {**self._early, **self._late}

    def run(self, tx: Transaction, group: Sequence[Op], originals: Iterator[TaskId | None]) -> list[Any]:
        """Apply a group, and return its results in order. ``originals`` has those of its ``Follow`` operations."""
        results: list[Any] = [None] * len(group)
        by_kind: dict[type, dict[int, Op]] = {}
        for index, op in enumerate(group):
            if isinstance(op, ops.Follow):
                results[index] = next(originals)
            elif isinstance(op, ops.ProcessPoll):
                done = (
                    replace(item, follow=None, same_as=next(originals)) if item.follow else item for item in op.done
                )
                by_kind.setdefault(type(op), {})[index] = replace(op, done=tuple(done))
            else:
                by_kind.setdefault(type(op), {})[index] = op
        if not by_kind.keys() <= self._handlers.keys():
            self._load_handlers(by_kind.keys())
        tx.write()
        for kind, handle in self._handlers.items():
            if batch := by_kind.get(kind):
                for index, outcome in zip(batch, handle(tx, list(batch.values())), strict=True):
                    results[index] = outcome
                tx.write()
        return results

    def _load_handlers(self, kinds: Set[type]) -> None:
        """Load further handlers, always in the same order, until these types have one."""
        loaded: dict[type, Handler] = {}
        for load in (*(application.load_handlers for application in self._hooks), _load_import_handlers):
            loaded.update(load())
            self._handlers = {**self._early, **loaded, **self._late}
            if kinds <= self._handlers.keys():
                return
        self._handlers = {**load_payment_handlers(), **self._handlers}
        if unknown := kinds - self._handlers.keys():
            raise SwarmError(f"no application of this root handles {min(kind.__name__ for kind in unknown)}")


def _build_early_handlers(hooks: Sequence[LedgerHooks]) -> Handlers:
    return {
        rollback.CheckMark: one_by_one(lambda tx, op: rollback.check_mark(tx, op.mark)),
        rollback.CheckNonce: one_by_one(rollback.check_nonce),
        rollback.CheckVoucher: one_by_one(rollback.check_voucher),
        deletion.DeleteJob: one_by_one(deletion.delete_job),
        deletion.PurgeJob: one_by_one(deletion.purge_job),
        deletion.FinishDeletion: one_by_one(deletion.finish_deletion),
        core_limits.SetCoreLimit: one_by_one(core_limits.set_core_limit),
        storage_limits.SetStorageLimit: one_by_one(storage_limits.set_storage_limit),
        admin_ops.PutKey: one_by_one(accounts.put_key),
        credit.SetCreditName: one_by_one(credit.set_credit_name),
        credit.HideName: one_by_one(credit.hide_name),
        ops.KeepAcceptance: one_by_one(accounts.save_acceptance),
        admin_ops.PutInvite: one_by_one(accounts.put_invite),
        trust.PutTrustedInvite: one_by_one(trust.put_trusted_invite),
        admin_ops.Enrol: one_by_one(accounts.enrol),
        ops.SaveWorkerStatus: accounts.save_worker_statuses,
        ops.KeepSigningKey: one_by_one(accounts.save_signing_key),
        ops.SetHostPace: one_by_one(_set_rate_limit),
        ops.HoldHost: one_by_one(lambda tx, op: tx.hosts.hold(op.host, for_s=op.for_s, why=op.why)),
        space.PauseForSpace: one_by_one(space.pause_for_space),
        admin_ops.Pause: one_by_one(admin.pause),
        admin_ops.Resume: one_by_one(admin.resume),
        admin_ops.ApproveVersion: one_by_one(admin.approve),
        ops.NoteElsewhere: one_by_one(lambda tx, op: tx.fleet.merge_remote(op.workers)),
        ops.Probe: one_by_one(_probe),
        ReadConfirmedTime: one_by_one(lambda tx, _: confirmed_time(tx)),
        ops.Rearm: one_by_one(lambda tx, _: sweep.rearm(tx)),
        ops.Sweep: one_by_one(lambda tx, op: sweep.sweep(tx, hooks, reaps=op.reaps)),
        ops.Submit: submit,
    }


def _load_import_handlers() -> Handlers:
    from rendezvous.ledger.transfer import restore

    return {
        restore.SubmitEarlierExport: one_by_one(restore.submit_earlier_export),
        restore.RestoreTasks: one_by_one(restore.restore_tasks),
        restore.FinishImport: one_by_one(restore.finish_import),
    }


def _build_late_handlers(hooks: Sequence[LedgerHooks]) -> Handlers:
    return {
        open_jobs.CloseJob: one_by_one(open_jobs.close_job),
        open_jobs.RecordHeartbeat: one_by_one(open_jobs.record_heartbeat),
        open_jobs.CloseAbandonedJobs: one_by_one(open_jobs.close_abandoned_jobs),
        inputs.AddInputBlocks: one_by_one(inputs.add_input_blocks),
        schedules.AddSchedule: one_by_one(schedules.add),
        schedules.ChangeSchedule: one_by_one(schedules.change),
        schedules.PutPart: one_by_one(schedules.put_part),
        schedules.RemoveSchedule: one_by_one(schedules.remove),
        schedules.StartRun: schedules.start,
        deliveries.FinishDelivery: one_by_one(deliveries.finish),
        deliveries.RenewDelivery: one_by_one(deliveries.renew),
        deliveries.Redeliver: one_by_one(deliveries.redeliver),
        deliveries.ClaimDelivery: one_by_one(deliveries.claim),
        ops.Cancel: one_by_one(admin.cancel),
        ops.Replay: one_by_one(admin.replay),
        admin_ops.FailByHand: one_by_one(admin.fail_by_hand),
        admin_ops.RevokeLeases: one_by_one(admin.revoke_leases),
        admin_ops.Quarantine: one_by_one(admin.quarantine),
        admin_ops.LiftQuarantine: one_by_one(admin.lift),
        admin_ops.SetAntiAffinity: one_by_one(admin.set_anti_affinity),
        ops.RemoveWorker: one_by_one(accounts.remove_worker),
        admin_ops.Revoke: one_by_one(accounts.revoke),
        trust.RevokeTrust: one_by_one(trust.revoke_trust),
        trust.ReleaseUntrusted: one_by_one(trust.release_untrusted),
        admin_ops.Admit: one_by_one(accounts.admit),
        admin_ops.EndLogin: one_by_one(accounts.end_login),
        admin_ops.UseLoginLink: one_by_one(accounts.use_login_link),
        recovery.SubmitStatement: one_by_one(recovery.submit_statement),
        new_start.MarkNewStart: one_by_one(new_start.mark_new_start),
        new_start.ConfirmNewStart: one_by_one(new_start.confirm_new_start),
        suspension.ConfirmAccess: one_by_one(suspension.confirm_access),
        recovery.AdvanceRecovery: one_by_one(recovery.advance),
        ops.ProcessPoll: partial(_process_polls, hooks=hooks, judges=Judges(hooks)),
        ops.Assign: one_by_one(partial(assign, hooks=hooks)),
        ChooseOffers: one_by_one(choose_offers),
        ops.ArchiveTasks: one_by_one(archive.archive_tasks),
        ops.ClearLanes: one_by_one(archive.delete_empty_queues),
        progress.SampleJobs: one_by_one(progress.sample),
    }


def _process_polls(
    tx: Transaction, requests: Sequence[ops.ProcessPoll], hooks: Sequence[LedgerHooks], judges: Judges
) -> list[ops.PollResult]:
    polls = process_reports(tx, requests, judges)
    tx.write()
    grant(tx, recovery.apply_grace_period(tx, polls))
    tx.write()
    for application in hooks:
        application.prefetch_grants(tx, (granted[:2] for poll in polls for granted in poll.granted))
    return [build_poll_result(tx, poll, hooks) for poll in polls]


def _set_rate_limit(tx: Transaction, op: ops.SetHostPace) -> None:
    tx.hosts.set_rate_limit(op.host, rate_per_s=op.rate_per_s, burst=op.burst, one_at_a_time=op.one_at_a_time)


def _probe(tx: Transaction, _op: ops.Probe) -> None:
    tx.next("probe")
