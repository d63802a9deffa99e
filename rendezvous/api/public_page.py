"""The HTML of the public status. It uses the dashboard's stylesheet, and needs no JavaScript."""

from __future__ import annotations

import html
from collections.abc import Sequence
from typing import Final

from rendezvous.api.public_summary import RECENT_DAYS, ContributorView, DailyTasks, PublicStatus
from rendezvous.api.spec.docs_page import page
from swarm.system.text.durations import format_run_time, format_time

_COLUMNS: Final = ("Workers", "Tasks", f"Last {RECENT_DAYS} days", "Time")


def render_page(status: PublicStatus, join_link: str | None, about: Sequence[str]) -> str:
    """Return the page. Only an open swarm has a ``join_link``."""
    figures = {
        "Accepted tasks": f"{status.accepted_tasks:,}",
        "Time worked": format_run_time(status.time_s),
        "Workers online": f"{status.workers_online:,}",
        "Running tasks": f"{status.running_tasks:,}",
        "Waiting tasks": f"{status.waiting_tasks:,}",
    }
    items = "".join(f"<li><span>{label}</span><b>{value}</b></li>" for label, value in figures.items())
    parts = [render_about(about), f"<ul class='figures'>{items}</ul>"]
    if join_link is not None:
        parts.append(
            f"<p>Anyone can help: <a href='{html.escape(join_link)}'>run a worker</a>. "
            "To be listed below, add <code>--credit NAME</code>.</p>"
        )
    parts += [
        f"<h2>The last {RECENT_DAYS} days</h2>{_render_chart(status.days)}",
        f"<h2>Contributors</h2>{_render_contributors(status.contributors)}",
        f"<p class='note'>Updated {format_time(status.updated_at)}. Also as <a href='status.json'>JSON</a>.</p>",
    ]
    return page("Swarm status", "".join(parts))


def render_about(paragraphs: Sequence[str]) -> str:
    return "".join(f"<p class='about' dir='auto'>{html.escape(text)}</p>" for text in paragraphs)


def _render_chart(days: Sequence[DailyTasks]) -> str:
    peak = max(1, *(day.tasks for day in days))
    width = 100 / len(days)
    bars = []
    for index, day in enumerate(days):
        height = 100 * day.tasks / peak
        bars.append(
            f"<g><title>{day.date}: {day.tasks:,}</title><rect class='pages' x='{(index + 0.1) * width:.2f}%' "
            f"width='{0.8 * width:.2f}%' y='{100 - height:.2f}%' height='{height:.2f}%'/></g>"
        )
    return (
        "<figure class='chart'><figcaption>Accepted tasks per day (UTC)</figcaption>"
        f"<div class='levels' aria-hidden='true'><span>{peak:,}</span><span>0</span></div>"
        f"<svg role='img' aria-label='Accepted tasks per day, at most {peak:,}'>"
        f"<line x2='100%'/><line x2='100%' y1='100%' y2='100%'/>{''.join(bars)}</svg>"
        f"<div class='ends'><span>{days[0].date}</span><span>{days[-1].date}</span></div></figure>"
    )


def _render_contributors(contributors: Sequence[ContributorView]) -> str:
    if not contributors:
        return "<p class='quiet'>No task has been accepted yet.</p>"
    headings = "".join(f"<th class='number'>{label}</th>" for label in _COLUMNS)
    rows = "".join(map(_render_row, contributors))
    return f"<table class='responsive'><thead><tr><th>Name</th>{headings}</tr></thead><tbody>{rows}</tbody></table>"


def _render_row(one: ContributorView) -> str:
    name = "<i class='quiet'>Others</i>" if one.name is None else f"<bdi>{html.escape(one.name)}</bdi>"
    values = (f"{one.workers:,}", f"{one.tasks:,}", f"{one.recent_tasks:,}", format_run_time(one.time_s))
    cells = [f"<td>{name}</td>"]
    for label, value in zip(_COLUMNS, values, strict=True):
        cells.append(f"<td class='number' data-name='{label}'>{value}</td>")
    return f"<tr>{''.join(cells)}</tr>"
