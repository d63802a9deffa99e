"""Tests of the typed attributes of a job definition."""

from typing import get_args

import msgspec
import pytest

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.client.jobs.option_types import Kind

#: The declared type of each attribute.
TYPES = {
    name: get_args(value.__orig_class__)[0]
    for name, value in vars(JobDefinition).items()
    if hasattr(value, "__orig_class__")
}
SAMPLES = {
    Kind.TEXT: "a",
    Kind.INTEGER: 1,
    Kind.NUMBER: 1.5,
    Kind.FLAG: True,
    Kind.SWITCH: True,
    Kind.LIST: ["title"],
    Kind.PAIRS: {"title": "h1"},
    Kind.OBJECT: {"type": "object"},
}


@pytest.mark.parametrize("name", TYPES)
def test_attribute_has_its_declared_type_whether_or_not_the_option_is_set(name):
    option = OPTIONS[name]
    value = SAMPLES[option.kind]
    if option.list_choices():
        value = option.list_choices()[-1]
    elif name in ("max_time", "timeout"):
        value = "5m"
    needed = {"extract": {"title": "h1"}, "render": "always"}
    if "detail" in (name, option.requires):
        needed |= {"detail": "a", "detail_extract": {"sku": ".sku"}}

    for values in ({}, needed | {name: value}):
        parsed = getattr(JobDefinition(option.commands[0], (), values), name)
        assert msgspec.convert(parsed, TYPES[name]) == parsed
