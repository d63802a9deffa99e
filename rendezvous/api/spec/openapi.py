"""``/openapi.json``: derived from the route table and the structs, never written by hand."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson

from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.request import ANYONE, Query, Route
from rendezvous.api.spec.error_codes import refusals
from rendezvous.api.spec.examples import BODIES, PATH_PARAMETERS
from swarm import __version__
from swarm.model import RefusalCode, Role
from swarm.wire import ErrorBody

_REF: Final = "#/components/schemas/{name}"
_JSON: Final = "application/json"

#: What calls are about, in the order that a reader wants them in: a word, what it means, and how their paths begin.
SUBJECTS: Final = (
    ("tasks", "Submit tasks, follow them, call them off.", ("/v1/tasks", "/v1/events")),
    ("jobs", "Tasks that were submitted together: how far they are, their results, their rules.",
     ("/v1/jobs", "/v1/addresses", "/v1/account")),
    ("schedules", "Jobs that the root submits by itself, again and again.", ("/v1/schedules",)),
    ("results", "The bytes of results, by their CIDs.", ("/v1/content",)),
    ("workers", "What workers say, and the list of them.",
     ("/v1/enrolments", "/v1/session", "/v1/turns", "/v1/robots", "/v1/signing-key", "/v1/workers")),
    ("rules", "Pauses, quarantines, pinned versions and other orders of operators.", ("/v1/rules", "/v1/admin")),
    ("queue", "All that waits, also as a file.", ("/v1/queue",)),
    ("health", "Is the root well?", ("/v1/status", "/v1/alerts", "/metrics", "/healthz", "/readyz")),
    ("swarm", "Where the swarm is, and this description.", ("/",)),
)  # fmt: skip

#: Ids that an answer gives and other calls take: the call, where they are in its answer, the parameter, those calls.
_LINKS: Final = (
    ("submit", "/data/job", "id", ("job", "results", "cancel_job", "replay_job")),
    ("submit", "/data/tasks/0/id", "id", ("task", "task_events", "why", "cancel_task", "replay_task")),
    ("results", "/data/items/0/result", "cid", ("content",)),
    ("workers", "/data/items/0/address", "id", ("worker",)),
)
#: A response that is refused for more reasons than this has no name that tells them all.
_NAMED_MOST: Final = 3


def openapi(routes: Sequence[Route]) -> bytes:
    """The OpenAPI 3.1 document of a route table."""
    shapes = {shape for route in routes for shape in (route.body, route.answer, route.item) if shape is not None}
    ordered = sorted(shapes | {ErrorBody}, key=lambda shape: shape.__name__)
    refs, components = msgspec.json.schema_components(ordered, ref_template=_REF)
    schema_of = dict(zip(ordered, refs, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    responses = {_refused_name(route, codes): _refused(codes) for route in routes for codes in refusals(route).values()}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema_of)
    document = {
        "openapi": "3.1.0",
        "info": {
            "title": "Task swarm: the door",
            "version": __version__,
            "description": 'Answers are `{"data": …}` or `{"error": {code, message, retry_after_s?, details?}}`.',
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "tags": [{"name": name, "description": about} for name, about, _ in SUBJECTS],
        "paths": paths,
        "components": {
            "schemas": {**_marked(components), "Error": _error_schema(schema_of)},
            "responses": responses,
            "securitySchemes": {
                role.value: {"type": "http", "scheme": "bearer", "description": f"The API key of a {role.value}."}
                for role in Role
            },
        },
    }
    return orjson.dumps(document)


def subject_of(route: Route) -> str:
    """What a call is about; the first of ``SUBJECTS`` whose paths begin so."""
    return next(name for name, _, starts in SUBJECTS if route.path.startswith(starts))


def _marked(schema: Any) -> Any:
    """The same, with what tools know bytes in Base64 by."""
    if isinstance(schema, list):
        return [_marked(one) for one in schema]
    if not isinstance(schema, dict):
        return schema
    marks = {"format": "byte"} if schema.get("contentEncoding") == "base64" else {}
    return {**{name: _marked(value) for name, value in schema.items()}, **marks}


def _error_schema(schema_of: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    return {
        "type": "object",
        "required": ["error"],
        "description": "Why a call was refused. The codes stay; the sentences may change.",
        "properties": {"error": schema_of[ErrorBody]},
    }


def _operation(route: Route, schema_of: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    name = route.handler.__name__
    done: dict[str, Any] = {"description": "As asked.", "content": _content(route, schema_of)}
    if links := {to: _link(to, *how) for of, *how, calls in _LINKS if of == name for to in calls}:
        done["links"] = links
    operation: dict[str, Any] = {
        "tags": [subject_of(route)],
        "summary": route.summary,
        "operationId": name,
        "responses": {
            str(route.status): done,
            **{
                str(status): {"$ref": f"#/components/responses/{_refused_name(route, codes)}"}
                for status, codes in refusals(route).items()
            },
        },
    }
    if route.who != ANYONE:
        operation["security"] = [{role.value: []} for role in sorted(route.who)]
    if parameters := [*_parameters(route)]:
        operation["parameters"] = parameters
    if route.raw:
        operation["requestBody"] = {"content": {"text/plain": {"schema": {"type": "string"}}}}
    if route.body is not None:
        content = {"schema": schema_of[route.body], "example": BODIES.get(name)}
        operation["requestBody"] = {"required": not route.body_optional, "content": {_JSON: content}}
    return operation


def _link(operation: str, where: str, parameter: str) -> dict[str, Any]:
    return {"operationId": operation, "parameters": {parameter: f"$response.body#{where}"}}


def _refused_name(route: Route, codes: Sequence[RefusalCode]) -> str:
    """What a refused response is called among the components, such as ``Forbidden``."""
    said = [code.value.title().replace("_", "") for code in codes]
    return "Or".join(said) if len(said) <= _NAMED_MOST else f"Refused{STATUS_OF[codes[0]]}.{route.handler.__name__}"


def _refused(codes: Sequence[RefusalCode]) -> dict[str, Any]:
    """A response that says which codes it may have."""
    says = {"properties": {"error": {"properties": {"code": {"enum": [code.value for code in codes]}}}}}
    schema = {"allOf": [{"$ref": _REF.format(name="Error")}, says]}
    return {"description": f"Refused: {', '.join(codes)}.", "content": {_JSON: {"schema": schema}}}


def _content(route: Route, schema_of: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    if route.media is not None:
        return {route.media: {}}
    if route.answer is None:
        return {_JSON: {}}
    if route.enveloped:
        return {_JSON: {"schema": schema_of[route.answer]}}
    shape = schema_of[route.answer]
    if route.item is not None:
        shape = {
            "type": "object",
            "required": ["items"],
            "properties": {
                "items": {"type": "array", "items": schema_of[route.item]},
                "next": {"type": ["string", "null"]},
            },
        }
    return {_JSON: {"schema": {"type": "object", "required": ["data"], "properties": {"data": shape}}}}


def _parameters(route: Route) -> Iterator[dict[str, Any]]:
    for part in route.path.split("/"):
        if part.startswith("{"):
            name = part[1:-1]
            yield {"name": name, "in": "path", "required": True, **PATH_PARAMETERS[name]}
    yield from (_parameter(query, "query") for query in route.queries)
    yield from (_parameter(query, "header") for query in route.headers)


def _parameter(query: Query, where: str) -> dict[str, Any]:
    schema: dict[str, Any] = {"type": "string", "maxLength": query.max_characters}
    if query.at_most is not None:
        schema = {"type": "integer", "minimum": query.at_least, "maximum": query.at_most}
        if query.default is not None:
            schema["default"] = query.default
    elif query.choices:
        schema = {"type": "string", "enum": list(query.choices)}
    if query.format is not None:
        schema["format"] = query.format
    return {
        "name": query.name,
        "in": where,
        "required": query.required,
        "description": query.help,
        "schema": schema,
    }
