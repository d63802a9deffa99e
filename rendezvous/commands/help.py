"""The sections of ``swarm-root --help`` and ``swarm-root run --help``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import click

from swarm.system.process.command_line import Command, HelpSections, SectionedGroup

COMMAND_SECTIONS: Final[HelpSections] = {
    "Setup and maintenance": ("run", "init", "backup", "restore", "recovery", "upgrade", "migrate", "gc"),
    "Access control": ("invite", "trust", "keys", "code", "credit", "revoke", "admit"),
    "Monitoring": ("dashboard", "alerts", "history", "rules", "policy", "queue"),
    "Operator actions": ("pause", "resume", "quarantine", "unquarantine", "apart", "approve-version", "fail"),
    "Payments": ("wallet", "contract", "deposit", "withdraw", "channel"),
}


#: Options are identified by their ``RootSettings`` field names.
OPTION_SECTIONS: Final[HelpSections] = {
    "Identity and storage": (
        "data",
        "name",
        "ledger",
        "archive_after",
        "retention",
        "drop_in_timeout",
        "drop_in_retention",
        "store",
        "ipfs",
        "ipfs_auth_file",
        "max_disk",
    ),
    "Crawling": (
        "contact",
        "signature_agent",
        "signature_agent_form",
        "allow_private",
        "allow_unresolved",
        "site_ca_file",
    ),
    "API server": (
        "share",
        "bind",
        "public_url",
        "tls",
        "tls_cert",
        "tls_key",
        "trusted_proxy",
        "admission",
        "allow",
        "about",
        "public_status",
    ),
    "Scheduling": (
        "mode",
        "host_rate",
        "swarm_rate",
        "pacing",
        "tier",
        "newcomer_budget",
        "region_hours",
        "first_lease",
        "intake",
        "receipts",
        "trusted_worker",
        "allow_output",
    ),
    "Peer-to-peer network": ("p2p", "p2p_listen", "dht", "mdns", "psk"),
    "Payments": (
        "rpc",
        "public_rpc",
        "contract",
        "chain_key",
        "passphrase_file",
        "finality",
        "max_fee",
        "max_gas_per_transaction",
        "max_gas_per_day",
        "rpc_interval",
    ),
    "Alerts and metrics": (
        "metrics_bind",
        "alert_webhook",
        "alert_secret_file",
        "alert_success",
        "alert_queue_age",
        "alert_expiries",
        "alert_blocks",
    ),
}


class Group(click.Group):
    """A group whose commands support examples and option sections."""

    command_class = Command


class Sections(SectionedGroup, Group):
    """The top-level group of ``swarm-root``. It calls ``import_commands`` only when it lacks a command."""

    group_class = Group
    command_sections = COMMAND_SECTIONS
    import_commands: Callable[[], Iterable[click.Command]] = tuple

    def _add_missing_commands(self) -> None:
        for command in self.import_commands():
            self.add_command(command)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in section order."""
        self._add_missing_commands()
        listed = [name for section in COMMAND_SECTIONS.values() for name in section]
        return [*listed, *(name for name in super().list_commands(ctx) if name not in listed)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.commands:
            self._add_missing_commands()
        return super().get_command(ctx, cmd_name)
