"""The alert rules and the dashboard in ``deploy/`` ask for metrics, labels and values that there are."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import click
import pytest
import yaml

from rendezvous.api.metrics import METRICS
from rendezvous.cli import cli as root_cli
from swarm.cli.swarm import cli as swarm_cli

DEPLOY: Final = Path(__file__).resolve().parents[2] / "deploy"
DASHBOARD: Final = json.loads((DEPLOY / "grafana" / "task-swarm.json").read_text())
RULES: Final = [
    rule for group in yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]  # fmt: skip

#: What Prometheus adds to every series, and what a histogram's buckets have.
ADDED_LABELS: Final = {"job", "instance"}
#: Told by prometheus-client, or by Prometheus itself.
OTHERS: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "up": {},
    "swarm_build_info": {"version": (), "python": ()},
    "process_cpu_seconds_total": {},
    "process_resident_memory_bytes": {},
}
WORDS: Final = {"by", "on", "and", "or", "sum", "max", "min"}
SELECTOR: Final = re.compile(r"(?P<name>[a-z_]+)(?:\{(?P<matchers>[^}]*)\})?(?P<call>\s*\()?")
MATCHER: Final = re.compile(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"')
GROUPING: Final = re.compile(r"\b(?:by|on)\s*\(([^)]*)\)")


def series() -> dict[str, Mapping[str, tuple[str, ...]]]:
    """Every name that a query may ask for, with its labels and their values."""
    found = dict(OTHERS)
    for name, metric in METRICS.items():
        if metric.kind == "histogram":
            found |= {f"{name}_bucket": {**metric.labels, "le": ()}, f"{name}_sum": metric.labels}
            found[f"{name}_count"] = metric.labels
        else:
            found[name] = metric.labels
    return found


def queries() -> Iterator[Any]:
    for rule in RULES:
        yield pytest.param(rule["expr"], id=rule["alert"])
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            yield pytest.param(target["expr"], id=f"{panel['title']} {target['refId']}")


@pytest.mark.parametrize("query", [*queries()])
def test_a_query_asks_for_what_there_is(query: str) -> None:
    known, asked = series(), set[str]()
    grouped = {label.strip() for labels in GROUPING.findall(query) for label in labels.split(",")}
    for found in SELECTOR.finditer(GROUPING.sub("", re.sub(r"\[[^]]*\]", "", query))):
        name = found["name"]
        if found["call"] or name in WORDS:
            continue
        assert name in known, name
        asked |= known[name].keys()
        for label, wanted in MATCHER.findall(found["matchers"] or ""):
            values = {**dict.fromkeys(ADDED_LABELS, ()), **known[name]}[label]
            assert not values or set(wanted.split("|")) <= set(values), (name, label)
    assert grouped <= asked | ADDED_LABELS


@pytest.mark.parametrize("rule", [pytest.param(rule, id=rule["alert"]) for rule in RULES])
def test_an_alert_names_a_command_that_mends_it(rule: dict[str, Any]) -> None:
    named = re.findall(r"\b(swarm|swarm-root) ([a-z]+)", rule["annotations"]["mend"])
    assert named
    for program, command in named:
        group: click.Group = swarm_cli if program == "swarm" else root_cli
        assert group.get_command(click.Context(group), command), f"{program} {command}"
