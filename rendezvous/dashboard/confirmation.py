"""Actions that ask first: a button leads to a page that says what will happen, and takes the reason.

Each does what a call of the door does, so that who did what and why is kept alike; its page names the command, too.
"""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import attrs

from rendezvous.api.http.envelope import STATUS_OF, or_refusal
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, address
from swarm.model import Refusal, RefusalCode

#: What the address and the form of an action say, by name.
Form = Mapping[str, str]


@attrs.frozen(kw_only=True)
class Choice:
    """Something to choose or type beside the reason; with ``options`` (value → words) one of them."""

    name: str
    label: str
    options: Mapping[str, str] = attrs.field(factory=dict)


@attrs.frozen(kw_only=True)
class Action:
    """What a button does.

    Args:
        name: its page is ``do/NAME``; ``link("do", NAME, host=…, back=…)`` leads there.
        fields: what the address names.
        button: what it does, as a verb.
        title: the question; ``{host}`` stands for what the field says.
        explains: what happens then.
        command: the command that does the same, without its reason; None where there is none.
        run: does it, and gives a sentence that says so.
        needs_why: whether there has to be a reason.
        has_why: whether one is kept.
        is_hard: it can't be taken back, or costs work.
    """

    name: str
    fields: tuple[str, ...]
    button: str
    title: str
    explains: str
    command: str | None = None
    run: Callable[[Door, PageRequest], Awaitable[str | Refusal]]
    choices: tuple[Choice, ...] = ()
    needs_why: bool = True
    has_why: bool = True
    is_hard: bool = False


def confirmed(*actions: Action) -> tuple[PageRoute, ...]:
    """The pages of actions, for the table."""
    return tuple(
        PageRoute(path=f"/do/{action.name}", method=method, handler=partial(answer, action))
        for action in actions
        for method, answer in (("GET", _ask), ("POST", _do))
    )


async def _ask(action: Action, door: Door, request: PageRequest) -> Page:
    """What will happen, and the form."""
    del door
    return _page(action, request.http.query)


async def _do(action: Action, door: Door, request: PageRequest) -> Page | Redirect:
    """Do it, and go back; what was refused is asked again."""
    if missing := [field for field in action.fields if not request.form.get(field)]:
        return _page(action, request.form, fault=Refusal(RefusalCode.BAD_REQUEST, f"this form lacks the {missing[0]}"))
    done = await or_refusal(action.run(door, request))
    if isinstance(done, Refusal):
        return _page(action, request.form, fault=done)
    return Redirect(address(*request.form.get("back", "").split("/")), done)


def _page(action: Action, form: Form, fault: Refusal | None = None) -> Page:
    named = {field: form.get(field, "") for field in action.fields}
    values = {
        "action": action,
        "title": action.title.format(**named),
        "named": named,
        "back": form.get("back", ""),
        "why": form.get("why", ""),
        "chosen": {choice.name: form.get(choice.name, "") for choice in action.choices},
        "command": _command(action, named),
        "fault": fault,
    }
    return Page("action.html", values, status=200 if fault is None else STATUS_OF[fault.code])


def _command(action: Action, named: Form) -> str | None:
    if action.command is None:
        return None
    return action.command.format(**{name: shlex.quote(value) for name, value in named.items()}) + (
        ' --why "…"' if action.has_why else ""
    )
