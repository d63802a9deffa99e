"""Alert text for Slack and Discord.

An alert can quote a web page or a requester, so its text must never become a mention, a link label or other markup.
"""

from __future__ import annotations

import html
import re
from collections.abc import Callable
from typing import Any, Final

from rendezvous.alerts.board import Alert

#: Slack splits a longer message, and Discord rejects one.
SLACK_MAX_CHARS: Final = 4_000
DISCORD_MAX_CHARS: Final = 2_000
#: Discord's ``SUPPRESS_EMBEDS`` flag, which turns off link previews.
DISCORD_NO_EMBEDS: Final = 1 << 2
#: Services that accept Slack's format, such as Mattermost, find mentions even in plain text.
_MENTION: Final = re.compile(r"(?<!\w)@(?=\w)")
_ZERO_WIDTH_SPACE: Final = "\u200b"


def build_chat_fields(alert: Alert, *, swarm: str, has_ended: bool) -> dict[str, Any]:
    """Return the fields that Slack and Discord read from a webhook request. Each ignores those of the other."""
    title = f"[{swarm}] {'Resolved' if has_ended else 'Alert'}: {alert.code} {alert.subject}"
    lines = [title, alert.message, *([] if has_ended else [alert.hint])]
    lines = [_MENTION.sub(f"@{_ZERO_WIDTH_SPACE}", " ".join(line.split())) for line in lines]
    return {
        "text": _fit(lines, _format_for_slack, SLACK_MAX_CHARS),
        "mrkdwn": False,
        "unfurl_links": False,
        "unfurl_media": False,
        "content": _fit(lines, _format_for_discord, DISCORD_MAX_CHARS),
        "allowed_mentions": {"parse": []},
        "flags": DISCORD_NO_EMBEDS,
    }


def _format_for_slack(text: str) -> str:
    return html.escape(text, quote=False)


def _format_for_discord(text: str) -> str:
    """Wrap text in a code block that it cannot close, because Discord has no way to turn off Markdown."""
    return "```\n" + text.replace("`", "'") + "\n```"


def _fit(lines: list[str], render: Callable[[str], str], max_chars: int) -> str:
    """Render lines, shortening the longest ones until the result fits. Emoji count twice, as in JavaScript."""
    width = max_chars
    while True:
        text = render("\n".join(line if len(line) <= width else f"{line[:width]}…" for line in lines))
        if len(text.encode("utf-16-le")) // 2 <= max_chars:
            return text
        width = width * 9 // 10
