"""How ``swarm-root --help`` reads: commands and options in sections, examples at the end.

Which section something is in stands here, in the order of the help. What no section names comes at the end of its list,
so nothing is ever hidden by being forgotten. This module knows no command.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import click

from swarm.process import command_line

#: Section → commands; beside each stands the first sentence of its own help.
COMMAND_SECTIONS: Final[Mapping[str, Sequence[str]]] = {
    "A root": ("run", "init", "backup", "restore", "upgrade", "migrate", "gc"),
    "Who may do what": ("invite", "keys", "revoke", "admit"),
    "What happens": ("dashboard", "alerts", "history", "rules", "policy", "queue"),
    "By hand": ("pause", "resume", "quarantine", "unquarantine", "apart", "approve-version", "fail"),
    "Paying": ("wallet", "contract", "deposit", "withdraw", "channel"),
}

#: A command's former name → today's; it works as ever, and no help names it.
FORMER: Final = {"acts": "history"}

#: Section → settings of ``swarm-root run``, by their fields.
OPTION_SECTIONS: Final[Mapping[str, Sequence[str]]] = {
    "The root": ("data", "name", "ledger", "archive_after", "ipfs", "max_disk"),
    "Sites": ("contact", "signature_agent", "signature_agent_form", "allow_private", "site_ca_file"),
    "The door": ("bind", "public_url", "tls_cert", "tls_key", "trusted_proxy", "admission", "allow"),
    "What is granted": (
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
    ),
    "Peers": ("p2p", "p2p_listen", "dht", "mdns", "psk"),
    "Paying": ("rpc", "public_rpc", "contract", "chain_key", "passphrase_file", "finality", "max_fee"),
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


class Command(command_line.Command):
    """A command whose options stand in sections.

    Args:
        option_sections: section → parameters by name; the others follow under "Options".
    """

    def __init__(
        self,
        *args: Any,
        option_sections: Mapping[str, Sequence[str]] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.option_sections = option_sections or {}

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options by section."""
        options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
        records = {one.name: record for one in options if (record := one.get_help_record(ctx)) is not None}
        for title, names in self.option_sections.items():
            with formatter.section(title):
                formatter.write_dl([records.pop(name) for name in names])
        with formatter.section("Options"):
            formatter.write_dl(list(records.values()))


class Group(click.Group):
    """A group of such commands."""

    command_class = Command


class Sections(Group):
    """A group whose help lists the commands by ``COMMAND_SECTIONS``."""

    group_class = Group

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All names, in the order of the sections."""
        named = [name for section in COMMAND_SECTIONS.values() for name in section]
        return [*named, *(name for name in super().list_commands(ctx) if name not in named)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Find a command, also by its former name."""
        return super().get_command(ctx, FORMER.get(cmd_name, cmd_name))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each section, then what no section names."""
        named = {name for section in COMMAND_SECTIONS.values() for name in section}
        rest = [name for name in self.commands if name not in named]
        width = max(map(len, self.commands))
        room = formatter.width - width - 4
        for title, names in {**COMMAND_SECTIONS, **({"Commands": rest} if rest else {})}.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(f"{name:{width}}", self.commands[name].get_short_help_str(room)) for name in names]
                )
