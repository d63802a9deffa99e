"""The declarations of the options that every job has. Every command imports them, so they load modules on demand."""

from __future__ import annotations

from typing import Final

from swarm.client.jobs.option_types import Kind, Option, Part


def _parse_amount(text: str) -> int:
    from swarm.eth.amounts import parse_wei

    return parse_wei(text)


def _parse_settle(text: str) -> object:
    from swarm.model import Settle

    return Settle(text)


NAME: Final = Option(
    "name", Kind.TEXT, Part.JOB, "Job name.  [default: the host, or the name of the URL list]", metavar="TEXT"
)
LABEL: Final = Option(
    "label", Kind.LIST, Part.JOB, "Run only on workers with this label.", "LABEL", limit="Requires.labels"
)
TRUSTED_ONLY: Final = Option(
    "trusted-only",
    Kind.FLAG,
    Part.JOB,
    "Give the job only to workers that the operator trusts. A cookie, login or other credential implies this.",
)
TRUST_ALL_WORKERS: Final = Option(
    "trust-all-workers",
    Kind.FLAG,
    Part.JOB,
    "Give the job's credentials to any worker, and treat its results like those of any other job.",
)
ACCEPTANCE: Final = Option(
    "acceptance",
    Kind.TEXT,
    Part.JOB,
    "With spot-check, a second worker repeats a sample of the tasks before they are accepted.  [default: trust]",
    choices=("trust", "spot-check"),
)
REWARD: Final = Option(
    "reward",
    Kind.TEXT,
    Part.JOB,
    "Reward per task (one page), such as 0.001eth, 20gwei or 5000wei.",
    metavar="AMOUNT",
    parse=_parse_amount,
)
BUDGET: Final = Option(
    "budget", Kind.TEXT, Part.JOB, "Maximum total of the job's rewards.", "AMOUNT", parse=_parse_amount
)
SETTLE: Final = Option(
    "settle",
    Kind.TEXT,
    Part.JOB,
    "Pay each task on chain, or use vouchers on a payment channel, which costs far less gas.  [default: task]",
    choices=("task", "channel"),
    parse=_parse_settle,
)
