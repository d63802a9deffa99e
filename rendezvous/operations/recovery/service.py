"""The service that drives a recovery (``rendezvous.ledger.recovery``), and raises its alerts."""

from __future__ import annotations

import asyncio
import time
from typing import Final

import structlog

from rendezvous.alerts.watch import (
    ACCESS_SUSPENDED,
    LEDGER_WENT_BACK,
    RECOVERY_EXCESS,
    RECOVERY_UNKNOWN,
    RECOVERY_WAITS,
)
from rendezvous.api.operator.workers import sync_trusted_workers
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.money.reader import MoneyReader, read_money
from rendezvous.ledger.money.recovery.report import Report
from rendezvous.ledger.policy.recovery import RecoveryWaits
from rendezvous.ledger.recovery import AdvanceRecovery, Cause
from rendezvous.ledger.suspension import CONFIRM_COMMAND
from swarm.errors import SwarmError
from swarm.eth.amounts import show_wei

log = structlog.get_logger()

#: The interval between checks. It doubles while nothing changes, except during the grace period.
MIN_INTERVAL_S: Final = 0.5
#: The interval between reports once the recovery is over. A report reads all recovered payments.
IDLE_INTERVAL_S: Final = 60.0
#: The duration of the alert for a ledger that lost commits. Nothing else shows that an unpaid job has vanished.
WENT_BACK_ALERT_S: Final = 86_400.0
_WENT_BACK_HINT: Final = "submit the lost jobs and repeat the lost changes; run swarm-root recovery for the details"
_REASONS: Final = {
    Cause.RESTORE: "the root was restored",
    Cause.MARK: "the ledger went back",
    Cause.VOUCHER: "the ledger went back",
    Cause.NONCE: "the chain has a transaction from this root's key that the ledger does not know",
    Cause.LATE_TRANSACTION: "a lost transaction was still pending when the previous recovery ended",
}
_HINT: Final = "run swarm-root recovery for the details and the next step"


async def run_recovery(server: ApiServer, *, has_chain: bool, waits: RecoveryWaits) -> None:
    """Advance the recovery until cancelled. Late workers can report at any time."""
    previous, interval_s, report_due_at = None, MIN_INTERVAL_S, 0.0
    is_suspended = False
    while True:
        report = previous
        try:
            while await server.ledger.call(AdvanceRecovery()):
                report_due_at = 0.0
                server.waker.wake_all()
            is_suspended = await _follow_suspension(server, was_suspended=is_suspended)
            if server.clock() >= report_due_at:
                report = await read_money(server.ledger, MoneyReader.recovery_report, now=server.ledger.now())
                report_due_at = server.clock() + (IDLE_INTERVAL_S if report is None or report.is_over else 0.0)
        except SwarmError as exc:
            log.warning("recovery_not_advanced", error=str(exc))
        _update_rollback_alert(server, report)
        interval_s = min(2 * interval_s, waits.max_interval_s)
        if report is not None and report != previous:
            if previous is not None and previous.is_in_grace and not report.is_in_grace:
                log.info("grace_period_ended", paid_work_waits=report.paid_work_waits)
            _update_alerts(server, report, has_chain=has_chain)
            server.waker.wake_all()
        if report != previous or (report is not None and report.is_in_grace):
            interval_s = MIN_INTERVAL_S
        previous = report
        await asyncio.sleep(interval_s)


async def _follow_suspension(server: ApiServer, *, was_suspended: bool) -> bool:
    """Return whether access is suspended, and act on a change. The operator confirms it from another process."""
    is_suspended = await server.ledger.read(lambda reader: reader.is_access_suspended(), brief=True)
    if is_suspended:
        message = "keys, permissions and new work are suspended, because some may have been revoked since the backup"
        server.alerts.begin(ACCESS_SUSPENDED, message, hint=f"review and confirm them with: {CONFIRM_COMMAND}")
    else:
        server.alerts.end(ACCESS_SUSPENDED)
    if is_suspended != was_suspended:
        server.keys.clear_cache()
        await sync_trusted_workers(server)
        server.schedules_changed.set()
        server.waker.wake_all()
    return is_suspended


def _update_rollback_alert(server: ApiServer, report: Report | None) -> None:
    if report is None:
        return
    if report.cause in (Cause.MARK, Cause.VOUCHER) and server.ledger.now() - report.begun_at < WENT_BACK_ALERT_S:
        since = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(report.backup_at))
        message = f"the ledger went back to about {since}; later jobs, keys and other changes are lost"
        server.alerts.begin(LEDGER_WENT_BACK, message, hint=_WENT_BACK_HINT)
    else:
        server.alerts.end(LEDGER_WENT_BACK)


def _update_alerts(server: ApiServer, report: Report, *, has_chain: bool) -> None:
    messages = {}
    reason = _REASONS[Cause(report.cause)]
    if report.paid_work_waits and not has_chain:
        messages[RECOVERY_WAITS] = f"{reason}; paid work waits until it is started with --rpc"
    elif report.paid_work_waits:
        messages[RECOVERY_WAITS] = f"{reason}; paid work waits until every payment is accounted for"
    elif report.cost_wei:
        cost = show_wei(report.cost_wei)
        messages[RECOVERY_EXCESS] = f"work from before the recovery needs {cost} more than was planned"
    if report.unknown_wei and not report.paid_work_waits:
        unknown = show_wei(report.unknown_wei)
        messages[RECOVERY_UNKNOWN] = f"{unknown} is locked for tasks or channels that the ledger does not know"
    for code in (RECOVERY_WAITS, RECOVERY_EXCESS, RECOVERY_UNKNOWN):
        if code in messages:
            server.alerts.begin(code, messages[code], hint=_HINT)
        else:
            server.alerts.end(code)
