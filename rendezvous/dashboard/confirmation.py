"""Confirmation pages, which describe an action and ask for a reason before running it.

Actions use the same code as the API, so they appear in the audit log in the same way. Each page also shows the
equivalent command.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import attrs

from rendezvous.api.http.envelope import STATUS_OF, or_refusal
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, page_url
from swarm.model import Refusal, RefusalCode
from swarm.system.text import shell

#: An action's query parameters or form fields.
Form = Mapping[str, str]


@attrs.frozen(kw_only=True)
class Choice:
    """An extra form input: a drop-down list if it has ``options`` (value → label), otherwise a text field."""

    name: str
    label: str
    options: Mapping[str, str] = attrs.field(factory=dict)


@attrs.frozen(kw_only=True)
class Action:
    """An operator action that requires confirmation.

    Args:
        name: The last segment of the URL ``do/NAME``. Templates use ``link("do", NAME, host=…, back=…)``.
        fields: The names of the required parameters.
        button: The label of the submit button.
        title: The heading, with placeholders such as ``{host}`` for the fields.
        description: An explanation of the action's effect.
        command: The equivalent command without ``--why``, if there is one.
        run: Performs the action and returns a success message.
        requires_reason: Whether the reason is mandatory.
        has_reason: Whether the form asks for a reason.
        is_destructive: Whether the action is irreversible or discards work.
    """

    name: str
    fields: tuple[str, ...]
    button: str
    title: str
    description: str
    command: str | None = None
    run: Callable[[ApiServer, PageRequest], Awaitable[str | Refusal]]
    choices: tuple[Choice, ...] = ()
    requires_reason: bool = True
    has_reason: bool = True
    is_destructive: bool = False


def action_routes(*actions: Action) -> tuple[PageRoute, ...]:
    """Return the GET and POST routes for these actions."""
    return tuple(
        PageRoute(path=f"/do/{action.name}", method=method, handler=partial(handler, action))
        for action in actions
        for method, handler in (("GET", _show_form), ("POST", _run_action))
    )


async def _show_form(action: Action, server: ApiServer, request: PageRequest) -> Page:
    return await _form_page(server, action, request.http.query)


async def _run_action(action: Action, server: ApiServer, request: PageRequest) -> Page | Redirect:
    """Run the action and redirect back, or show the form again with the error."""
    if missing := [field for field in action.fields if not request.form.get(field)]:
        error = Refusal(RefusalCode.BAD_REQUEST, f"missing form field: {missing[0]}")
        return await _form_page(server, action, request.form, error)
    result = await or_refusal(action.run(server, request))
    if isinstance(result, Refusal):
        return await _form_page(server, action, request.form, result)
    return Redirect(page_url(*request.form.get("back", "").split("/")), result)


async def _form_page(server: ApiServer, action: Action, form: Form, error: Refusal | None = None) -> Page:
    params = {field: form.get(field, "") for field in action.fields}
    job = await server.ledger.read(lambda reader: reader.job(params["job"])) if params.get("job") else None
    values = {
        "action": action,
        "title": action.title.format_map(params | {"job": job.name} if job and job.name else params),
        "params": params,
        "back": form.get("back", ""),
        "why": form.get("why", ""),
        "selected": {choice.name: form.get(choice.name, "") for choice in action.choices},
        "command": _format_command(action, params),
        "error": error,
    }
    return Page("action.html", values, status=200 if error is None else STATUS_OF[error.code])


def _format_command(action: Action, params: Form) -> str | None:
    if action.command is None:
        return None
    return action.command.format(**{name: shell.quote(value) for name, value in params.items()}) + (
        ' --why "…"' if action.has_reason else ""
    )
