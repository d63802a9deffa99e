"""A change to the wire format needs a decision about ``PROTOCOL_RELEASE``."""

import hashlib
import importlib
import json
import pkgutil

import msgspec
import pytest

from harness.api import ROUTES
from swarm import __version__
from swarm.content import dropin_format
from swarm.ipfs import file_archive
from swarm.protocol.versions import PROTOCOL_RELEASE, is_later
from tests.upgrade.releases import COMMITS

#: The format of each release that changed the protocol. Never edit the digest of one that is in ``COMMITS``.
DIGESTS = {"0.8.0": "dcd5aa8e39d14478", "0.9.0": "d4b823b195aec2f6"}
#: Their structures are the messages, and the specs and results that those carry.
PACKAGES = ("swarm.wire", "swarm.protocol", "swarm.content", "swarm.executors", "swarm.apps.crawler.executors")


def list_structs():
    yield file_archive.Entry
    for package in PACKAGES:
        for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
            for value in vars(importlib.import_module(found.name)).values():
                if isinstance(value, type) and issubclass(value, msgspec.Struct) and value.__module__ == found.name:
                    yield value


def describe(node, parents=()):
    """Describe a type without the names and the docstrings of its classes, which do not travel."""
    if isinstance(node, tuple):
        return [describe(item, parents) for item in node]
    if isinstance(node, msgspec.inspect.Metadata):
        return describe(node.type, parents)
    if isinstance(node, msgspec.inspect.EnumType):
        return sorted(member.value for member in node.cls)
    if isinstance(node, msgspec.inspect.Field):
        default = None if node.default is msgspec.NODEFAULT else msgspec.to_builtins(node.default, enc_hook=str)
        return [node.encode_name, node.required, default, describe(node.type, parents)]
    if not isinstance(node, msgspec.inspect.Type):
        return node
    if any(node is parent for parent in parents):
        return "recursive"
    names = [name for name in node.__struct_fields__ if name != "cls"]
    return [type(node).__name__, *(describe(getattr(node, name), (*parents, node)) for name in names)]


def format_type(annotation):
    return json.dumps(annotation and describe(msgspec.inspect.type_info(annotation)))


def compute_digest():
    lines = {format_type(struct) for struct in list_structs()}
    for route in ROUTES:
        types = map(format_type, (route.body, route.response_type, route.item))
        lines.add(" ".join([route.method, route.path, *(query.name for query in route.queries), *types]))
    lines.update(f"{name} {value}" for name, value in vars(dropin_format).items() if name.isupper())
    return hashlib.sha256("\n".join(sorted(lines)).encode()).hexdigest()[:16]


def test_the_wire_format_is_that_of_the_protocols_release():
    if PROTOCOL_RELEASE in COMMITS:
        advice = "set PROTOCOL_RELEASE to the coming release, and add its digest; that stops all earlier workers"
    else:
        advice = f"{PROTOCOL_RELEASE} is unreleased, so update its digest"
    assert compute_digest() == DIGESTS[PROTOCOL_RELEASE], f"the wire format has changed: {advice}"
    assert not is_later(PROTOCOL_RELEASE, __version__)


@pytest.mark.parametrize(
    ("fields", "is_same"),
    [
        ([("size", int, 0)], True),
        ([("bytes", int, 0)], False),
        ([("size", str, 0)], False),
        ([("size", int, 1)], False),
    ],
)
def test_only_what_travels_counts(fields, is_same):
    original = format_type(msgspec.defstruct("Original", [("size", int, 0)]))
    assert (format_type(msgspec.defstruct("Renamed", fields)) == original) == is_same
