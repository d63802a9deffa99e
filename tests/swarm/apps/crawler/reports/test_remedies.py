"""The wording of remedies for each interface."""

import ast

import pytest

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.apps.crawler.links.skips import Skip, explain_with_markup
from swarm.apps.crawler.reports import catalog
from swarm.apps.crawler.reports.failures import ADVICE
from swarm.apps.crawler.reports.verdict import format_keywords
from swarm.cli.commands import cli
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.remedies import RemedyStep, build_remedy, format_options, format_remedy
from swarm.wire import CrawlRules


@pytest.mark.parametrize(
    ("template", "flags", "keywords"),
    [
        (
            "use `--render auto --click {selector}`",
            "use --render auto --click 'a[x=\"`{}`\"] b'",
            'use options={"render": "auto", "click": "a[x=\\"`{}`\\"] b"}',
        ),
        ("a higher `--max-pages`", "a higher --max-pages", 'a higher options["max-pages"]'),
        ("pass `--cookie`", "pass --cookie", 'pass request["cookies"]'),
        (
            "`--disable-guard logout --disable-guard actions`",
            "--disable-guard logout --disable-guard actions",
            'options={"disable-guard": ["logout", "actions"]}',
        ),
    ],
)
def test_a_remedy_is_worded_for_commands_and_for_python(template, flags, keywords):
    remedy = build_remedy(template, selector='a[x="`{}`"] b')

    assert (format_remedy(remedy), format_remedy(remedy, format_keywords)) == (flags, keywords)


def test_remedies_name_real_commands_and_valid_options():
    templates = [kind.remedy for kind in vars(catalog).values() if isinstance(kind, catalog.FindingType)]
    templates += [explain_with_markup(skip, CrawlRules(start=()))[1] or "" for skip in Skip]
    values = {"job": "JOB", "repair": "", "mode": "auto", "selector": "a", "purpose": "search"}
    parts = [part for template in (*templates, *ADVICE.values()) for part in build_remedy(template, **values)]
    steps = [part for part in parts if isinstance(part, RemedyStep)]

    assert {step.command[0] for step in steps if step.command} <= set(cli.lazy)
    assert {name for step in steps for name in step.options} <= {option.key for option in OPTIONS.values()}
    request_options = {option.key for option in OPTIONS.values() if option.part is Part.REQUEST}
    for step in steps:
        assert format_keywords(step).startswith("request[") == bool(step.options.keys() & request_options)
        options = ast.literal_eval(format_options(step)) if all(step.options.values()) else {}
        if not options.keys() & {"login-check", "unique"}:  # these need other options
            JobDefinition("crawl", ["https://shop.example/"], options, interface="python")
