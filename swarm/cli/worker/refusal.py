"""The advice for the owner of a worker whose version the root does not admit."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import __version__
from swarm.cli.worker.money import build_wallet_report
from swarm.errors import ApiError, SwarmError
from swarm.eth.amounts import format_eth
from swarm.protocol.versions import is_later
from swarm.worker.settings import WorkerSettings
from swarm.worker.upgrade_notice import describe_upgrade, format_data_option


def describe_refusal(error: ApiError, settings: WorkerSettings) -> Iterator[str]:
    """Yield the paragraphs that say how to upgrade the worker, and how to secure its earnings until then."""
    directory = settings.data.expanduser()
    yield "The worker has stopped. It keeps its keys and any undelivered results."
    if vouchers := _describe_vouchers(settings):
        yield (
            f"{vouchers} A stopped worker does not watch its payment channel.\n"
            f"Unless you restart it now, run: swarm-worker redeem{format_data_option(directory)}"
        )
    if is_later(str(error.details.get("root")), __version__):
        yield describe_upgrade(directory, settings.ca_file)


def _describe_vouchers(settings: WorkerSettings) -> str | None:
    try:
        channels = build_wallet_report(settings)["channels"]
    except SwarmError as exc:
        return f"It may hold an unredeemed voucher ({exc})."
    # Without a node, nothing is known to have been redeemed.
    due_wei = sum(channel.get("due_wei", channel["earned_wei"]) for channel in channels)
    return f"It holds an unredeemed voucher for {format_eth(due_wei)}." if due_wei else None
