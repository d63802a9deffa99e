"""Building the request for a list's next page from the ``next_param`` option."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import orjson

from swarm.apps.crawler.web.parameters import read_body, read_query, update_body, update_query
from swarm.content.steps import Step, read_increment, resolve_link
from swarm.errors import MalformedInput
from swarm.executors.base import TaskFailed
from swarm.model import Reason
from swarm.system.net.urls import MAX_URL_CHARACTERS

#: The name of a ``next_param`` whose selector returns an object of parameters.
ALL_PARAMS: Final = "*"
#: Failure reason: the request for the next page cannot be built.
BAD_NEXT: Final = "bad_next_page"
#: The limit on the parameters that a task sets in its body. An ASP.NET view state can be hundreds of kilobytes long.
_MAX_BODY_PARAMS_BYTES: Final = 512 * 1024


def is_cursor(value: Any) -> bool:
    """Return whether a selector's value leads to another page. 0 is a valid offset."""
    return bool(value) or (value == 0 and value is not False)


def build_next_step(
    page: Step, body: bytes, params: Mapping[str, str], cursors: Mapping[str, Any], *, distance: int = 1
) -> Step:
    """Build the request for the page after ``page``.

    Parameters are set on the first page's request, so a cursor that a response omits is not sent again. They go in the
    body if there is one, unless the URL has them.

    Args:
        page: The current page.
        body: The first page's request body.
        params: The ``next_param`` option.
        cursors: The values of its selectors on the current page.
        distance: The number of pages by which counters advance. It is -1 for the previous page.

    Raises:
        TaskFailed: A counter is not a number, or a value is too long.
    """
    path, _, query = page.origin.partition("?")

    def is_in_body(name: str) -> bool:
        return bool(body) and read_query(query, name) is None

    values = {name: value if is_cursor(value) else None for name, value in cursors.items()}
    if (several := values.pop(ALL_PARAMS, None)) is not None:
        if not isinstance(several, dict):
            raise TaskFailed(BAD_NEXT, f"the selector of {ALL_PARAMS} must return a JSON object", retryable=False)
        values |= several
    is_probe = False
    try:
        for name, text in params.items():
            if increment := read_increment(text):
                current = (
                    read_body(update_body(body, page.body_params), name)
                    if is_in_body(name)
                    else read_query(page.url.partition("?")[2], name)
                )
                # Numbering may start at 0 or 1. Assuming 0 costs one request at worst, and never skips a page.
                is_probe = is_probe or (current is None and increment == 1)
                number = int(current or 0) + distance * increment
                values[name] = str(number) if isinstance(current, str) else number
    except MalformedInput as exc:
        raise TaskFailed(Reason.BAD_SPEC, str(exc)) from exc
    except (TypeError, ValueError) as exc:
        raise TaskFailed(Reason.BAD_SPEC, f"the parameter {name} is not a whole number") from exc
    body_params = {name: values.pop(name) for name in [*values] if is_in_body(name)}
    next_query = update_query(query, values)
    url = resolve_link(f"{path}?{next_query}" if next_query else path, path)
    if url is None or len(orjson.dumps(body_params)) > _MAX_BODY_PARAMS_BYTES:
        limits = f"{MAX_URL_CHARACTERS} characters in a URL, or {_MAX_BODY_PARAMS_BYTES // 1024} KiB with --body"
        raise TaskFailed(BAD_NEXT, f"the next page's parameters exceed the limit of {limits}", retryable=False)
    return Step(role="next", url=url, origin=page.origin, body_params=body_params, is_probe=is_probe)
