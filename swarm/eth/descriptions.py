"""Descriptions of costs and payments, shared by the commands and the dashboard."""

from __future__ import annotations

import math
from collections.abc import Iterable

from swarm.eth.amounts import format_eth
from swarm.system.text.counts import number_of
from swarm.wire.payments import JobCost, PaymentStep
from swarm.wire.tasks import EventView


def describe_cost(cost: JobCost) -> str:
    """Describe a job's cost, as in "0.024 eth for 24 rewards (3 pending)".

    A reward is pending until its payment, or the redemption of its voucher, is final.
    """
    text = f"{format_eth(cost.cost_wei)} for {number_of(cost.rewards, 'reward')}"
    if cost.paid is not None and cost.paid < cost.rewards:
        text += f" ({cost.rewards - cost.paid:,} pending)"
    return text


def describe_budget(cost: JobCost) -> str | None:
    """Describe the rest of a job's budget, as in "0.07 eth left of 0.1 eth, 0.006 eth reserved"."""
    if cost.budget_wei is None or cost.left_wei is None:
        return None
    reserved = f", {format_eth(reserved_wei)} reserved" if (reserved_wei := int(cost.reserved_wei or 0)) else ""
    return f"{format_eth(cost.left_wei)} left of {format_eth(cost.budget_wei)}{reserved}"


def describe_step(step: PaymentStep) -> str:
    """Describe a payment step. The caller names the payee."""
    amount = format_eth(step.amount_wei)
    if step.voucher is not None and step.step == "on_chain":
        return f"voucher {step.voucher} {'is covered by' if step.is_final else 'awaits'} collateral"
    if step.voucher is not None:
        return f"{amount} {'redeemed' if step.is_final else 'to be redeemed'}"
    outcome = {"on_chain": "put in escrow", "paid": "sent", "refunded": "returned"}.get(step.step, step.step)
    return f"{amount} {outcome}" if step.is_final else f"{amount} to be {outcome}"


def merge_steps(history: Iterable[EventView], steps: Iterable[PaymentStep]) -> list[EventView | PaymentStep]:
    """Return a task's events and payment steps in order of time, with pending steps last."""
    entries: list[EventView | PaymentStep] = [*history, *steps]
    return sorted(entries, key=lambda entry: math.inf if entry.at is None else entry.at)
