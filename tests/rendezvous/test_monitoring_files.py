"""Checks that the Prometheus and Grafana files in ``deploy/`` use existing metrics and commands."""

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
from swarm.cli.commands import cli as swarm_cli

DEPLOY: Final = Path(__file__).resolve().parents[2] / "deploy"
DASHBOARD: Final = json.loads((DEPLOY / "grafana" / "task-swarm.json").read_text())
RULES: Final = [
    rule for group in yaml.safe_load((DEPLOY / "prometheus" / "alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]  # fmt: skip

#: Labels that Prometheus adds to every series.
ADDED_LABELS: Final = {"job", "instance"}
#: Metrics provided by prometheus-client or Prometheus itself.
BUILTIN_METRICS: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "up": {},
    "swarm_build_info": {"version": (), "python": ()},
    "process_cpu_seconds_total": {},
    "process_resident_memory_bytes": {},
}
KEYWORDS: Final = {"by", "on", "and", "or", "sum", "max", "min"}
SELECTOR: Final = re.compile(r"(?P<name>[a-z_]+)(?:\{(?P<matchers>[^}]*)\})?(?P<call>\s*\()?")
MATCHER: Final = re.compile(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"')
GROUPING: Final = re.compile(r"\b(?:by|on)\s*\(([^)]*)\)")


def series() -> dict[str, Mapping[str, tuple[str, ...]]]:
    """Return the labels and label values of every series, by name."""
    by_name = dict(BUILTIN_METRICS)
    for name, metric in METRICS.items():
        if metric.kind == "histogram":
            by_name |= {f"{name}_bucket": {**metric.labels, "le": ()}, f"{name}_sum": metric.labels}
            by_name[f"{name}_count"] = metric.labels
        else:
            by_name[name] = metric.labels
    return by_name


def queries() -> Iterator[Any]:
    for rule in RULES:
        yield pytest.param(rule["expr"], id=rule["alert"])
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            yield pytest.param(target["expr"], id=f"{panel['title']} {target['refId']}")


@pytest.mark.parametrize("query", [*queries()])
def test_query_uses_existing_metrics_and_labels(query: str) -> None:
    known, available_labels = series(), set[str]()
    grouped = {label.strip() for labels in GROUPING.findall(query) for label in labels.split(",")}
    for match in SELECTOR.finditer(GROUPING.sub("", re.sub(r"\[[^]]*\]", "", query))):
        name = match["name"]
        if match["call"] or name in KEYWORDS:
            continue
        assert name in known, name
        available_labels |= known[name].keys()
        for label, wanted in MATCHER.findall(match["matchers"] or ""):
            values = {**dict.fromkeys(ADDED_LABELS, ()), **known[name]}[label]
            assert not values or set(wanted.split("|")) <= set(values), (name, label)
    assert grouped <= available_labels | ADDED_LABELS


@pytest.mark.parametrize("rule", [pytest.param(rule, id=rule["alert"]) for rule in RULES])
def test_alert_suggests_existing_command(rule: dict[str, Any]) -> None:
    commands = re.findall(r"\b(swarm|swarm-root) ([a-z]+)", rule["annotations"]["mend"])
    assert commands
    for program, command in commands:
        group: click.Group = swarm_cli if program == "swarm" else root_cli
        assert group.get_command(click.Context(group), command), f"{program} {command}"
