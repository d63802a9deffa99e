"""The OpenAPI document, generated from the route table and the msgspec structs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson

from rendezvous.api.http.envelope import STATUS_OF
from rendezvous.api.http.request import ANYONE, Query, Route
from rendezvous.api.spec.error_codes import refusals
from rendezvous.api.spec.examples import PATH_PARAMETERS, get_example_body
from swarm import __version__
from swarm.model import RefusalCode, Role
from swarm.wire import ErrorBody

_REF: Final = "#/components/schemas/{name}"
_JSON: Final = "application/json"
_TEXT_PARAMETER: Final = {"schema": {"type": "string"}}

#: OpenAPI tags in display order: name, description and path prefixes.
TAGS: Final = (
    ("tasks", "Submit, inspect and cancel tasks.", ("/v1/tasks", "/v1/cancellations", "/v1/events", "/v1/uploads")),
    ("jobs", "Progress, results and crawl rules of jobs. A job is a group of tasks.",
     ("/v1/jobs", "/v1/deletions", "/v1/addresses", "/v1/search", "/v1/account")),
    ("schedules", "Recurring jobs that the root submits automatically.", ("/v1/schedules",)),
    ("results", "Download result content by CID.", ("/v1/content",)),
    ("workers", "The worker protocol and worker management.",
     ("/v1/enrolments", "/v1/session", "/v1/peer", "/v1/turns", "/v1/blocks", "/v1/robots", "/v1/signing-key",
      "/v1/credit", "/v1/workers", "/v1/invites", "/v1/link-checks")),
    ("rules", "Pauses, quarantines, version pins and other operator actions.", ("/v1/rules", "/v1/admin")),
    ("queue", "Inspect, export and import the task queue.", ("/v1/queue",)),
    ("health", "Status, alerts and monitoring.",
     ("/status", "/v1/status", "/v1/alerts", "/metrics", "/healthz", "/readyz")),
    ("swarm", "Swarm discovery and API documentation.", ("/",)),
)  # fmt: skip

#: OpenAPI links: source operation, JSON pointer into its response, parameter name and target operations.
_LINKS: Final = (
    ("submit", "/data/job", "id", ("job", "results", "cancel_job", "replay_job")),
    ("submit", "/data/tasks/0/id", "id", ("task", "task_events", "why", "cancel_task", "replay_task")),
    ("results", "/data/items/0/result", "cid", ("content",)),
    ("workers", "/data/items/0/address", "id", ("worker",)),
)
#: An error response with more codes than this is named after its status and operation instead.
_MAX_CODES_IN_NAME: Final = 3


def openapi(routes: Sequence[Route]) -> bytes:
    """Build the OpenAPI 3.1 document for a route table."""
    structs = {
        struct for route in routes for struct in (route.body, route.response_type, route.item) if struct is not None
    }
    ordered = sorted(structs | {ErrorBody}, key=lambda struct: struct.__name__)
    refs, components = msgspec.json.schema_components(ordered, ref_template=_REF)
    schemas = dict(zip(ordered, refs, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    responses = {
        _error_response_name(route, codes): _error_response(codes)
        for route in routes
        for codes in refusals(route).values()
    }
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schemas)
    document = {
        "openapi": "3.1.0",
        "info": {
            "title": "Task swarm HTTP API",
            "version": __version__,
            "description": (
                "Send your API key as `Authorization: Bearer KEY`. "
                'Successful responses have the form `{"data": …}`, '
                'and errors `{"error": {code, message, retry_after_s?, details?}}`. '
                "To page through a list, pass each response's `next` value as `cursor`."
            ),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "tags": [{"name": name, "description": description} for name, description, _ in TAGS],
        "paths": paths,
        "components": {
            "schemas": {**_add_byte_formats(components), "Error": _error_schema(schemas)},
            "responses": responses,
            "securitySchemes": {
                role.value: {
                    "type": "http",
                    "scheme": "bearer",
                    "description": f"An API key with the {role.value} role.",
                }
                for role in Role
            },
        },
    }
    return orjson.dumps(document)


def subject_of(route: Route) -> str:
    """Return a route's tag: the first entry of ``TAGS`` with a matching path prefix."""
    return next(name for name, _, prefixes in TAGS if route.path.startswith(prefixes))


def _add_byte_formats(schema: Any) -> Any:
    """Add ``format: byte`` to base64 fields, which is how OpenAPI tools recognize them."""
    if isinstance(schema, list):
        return [_add_byte_formats(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    extra = {"format": "byte"} if schema.get("contentEncoding") == "base64" else {}
    return {**{name: _add_byte_formats(value) for name, value in schema.items()}, **extra}


def _error_schema(schemas: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    return {
        "type": "object",
        "required": ["error"],
        "description": "An error response. Error codes are stable, but messages may change.",
        "properties": {"error": schemas[ErrorBody]},
    }


def _operation(route: Route, schemas: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    name = route.handler.__name__
    success: dict[str, Any] = {"description": "Success.", "content": _content(route, schemas)}
    if links := {
        target: _link(target, *args) for source, *args, targets in _LINKS if source == name for target in targets
    }:
        success["links"] = links
    operation: dict[str, Any] = {
        "tags": [subject_of(route)],
        "summary": route.summary,
        "operationId": name,
        "responses": {
            str(route.status): success,
            **{
                str(status): {"$ref": f"#/components/responses/{_error_response_name(route, codes)}"}
                for status, codes in refusals(route).items()
            },
        },
    }
    if route.description:
        operation["description"] = route.description
    if route.roles != ANYONE:
        operation["security"] = [{role.value: []} for role in sorted(route.roles)]
    if parameters := [*_parameters(route)]:
        operation["parameters"] = parameters
    if route.raw:
        operation["requestBody"] = {"content": {"text/plain": {"schema": {"type": "string"}}}}
    if route.body is not None:
        content = {"schema": schemas[route.body], "example": get_example_body(route)}
        operation["requestBody"] = {"required": not route.body_optional, "content": {_JSON: content}}
    return operation


def _link(operation: str, location: str, parameter: str) -> dict[str, Any]:
    return {"operationId": operation, "parameters": {parameter: f"$response.body#{location}"}}


def _error_response_name(route: Route, codes: Sequence[RefusalCode]) -> str:
    """Return the component name of an error response, such as ``Forbidden``."""
    names = [code.value.title().replace("_", "") for code in codes]
    return (
        "Or".join(names)
        if len(names) <= _MAX_CODES_IN_NAME
        else f"Refused{STATUS_OF[codes[0]]}.{route.handler.__name__}"
    )


def _error_response(codes: Sequence[RefusalCode]) -> dict[str, Any]:
    """Describe an error response that is limited to the given codes."""
    constraint = {"properties": {"error": {"properties": {"code": {"enum": [code.value for code in codes]}}}}}
    schema = {"allOf": [{"$ref": _REF.format(name="Error")}, constraint]}
    return {"description": f"Error codes: {', '.join(codes)}.", "content": {_JSON: {"schema": schema}}}


def _content(route: Route, schemas: dict[type[msgspec.Struct], dict[str, Any]]) -> dict[str, Any]:
    if route.media is not None:
        return {route.media: {}}
    if route.response_type is None:
        return {_JSON: {}}
    if route.enveloped:
        return {_JSON: {"schema": schemas[route.response_type]}}
    schema = schemas[route.response_type]
    if route.item is not None:
        schema = {
            "type": "object",
            "required": ["items"],
            "properties": {
                "items": {"type": "array", "items": schemas[route.item]},
                "next": {"type": ["string", "null"]},
            },
        }
    return {_JSON: {"schema": {"type": "object", "required": ["data"], "properties": {"data": schema}}}}


def _parameters(route: Route) -> Iterator[dict[str, Any]]:
    for part in route.path.split("/"):
        if part.startswith("{"):
            name = part[1:-1]
            yield {"name": name, "in": "path", "required": True, **PATH_PARAMETERS.get(name, _TEXT_PARAMETER)}
    yield from (_parameter(query, "query") for query in route.queries)
    yield from (_parameter(query, "header") for query in route.headers)


def _parameter(query: Query, location: str) -> dict[str, Any]:
    schema: dict[str, Any] = {"type": "string", "maxLength": query.max_characters}
    if query.at_most is not None:
        schema = {"type": "integer", "minimum": query.at_least, "maximum": query.at_most}
        if query.default is not None:
            schema["default"] = query.default
    elif query.choices:
        schema = {"type": "string", "enum": list(query.choices)}
    if query.format is not None:
        schema["format"] = query.format
    if query.max_items is not None:
        schema = {"type": "array", "items": schema, "maxItems": query.max_items}
    return {
        "name": query.name,
        "in": location,
        "required": query.required,
        "description": query.help,
        "schema": schema,
    }
