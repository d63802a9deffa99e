"""The options for page types and rendering."""

import pytest

from swarm.apps.crawler.jobs.crawls import build_submission, format_command
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.client.jobs.validation import InvalidOption


def define(**values):
    return JobDefinition("crawl", ["https://shop.example/"], values)


def test_own_fields_override_and_extend_the_columns():
    spec = define(auto="article", extract={"author": ".by text:", "tags": ".tag::text all:"}).spec

    assert spec["each"] == "auto:article"
    assert list(spec["extract"].items()) == [
        ("title", "auto:title"),
        ("author", ".by text:"),
        ("date", "auto:date"),
        ("text", "auto:text"),
        ("tags", ".tag::text all:"),
    ]


def test_other_options_can_name_the_columns_of_a_table():
    assert define(auto="table", unique="Item no.").spec["extract"]["Item no."] == "auto:Item no."


@pytest.mark.parametrize(
    ("values", "arguments", "labels"),
    [
        ({"auto": "product", "extract": "sku=.sku::text"}, "--auto product -e sku=.sku::text", ()),
        ({"auto": "table", "each": "#prices"}, "--auto table --each '#prices'", ()),
        ({"auto": "table", "each": "#a, #b"}, "--auto table --each '#a, #b'", ()),
        ({"extract": "text=main markdown:"}, "-e 'text=main markdown:'", ("markdown",)),
        ({"render": "auto", "wait_for": "li, p"}, "--render auto --wait-for 'li, p'", ("render",)),
        ({"render": "auto", "scroll": 3}, "--render auto --scroll 3", ("render",)),
    ],
)
def test_submission_requires_only_abilities_and_gives_the_command_back(values, arguments, labels):
    submission = build_submission(define(**values))

    assert submission.tasks[0].requires.labels == labels
    assert format_command(submission) == f"swarm crawl https://shop.example/ {arguments}"


def test_command_of_a_stored_crawl_omits_its_retired_labels():
    submission = build_submission(define(auto="table", label=["fields", "auto", "eu"]))

    assert format_command(submission) == "swarm crawl https://shop.example/ --auto table --label eu"


def test_render_never_is_the_same_job_as_before():
    assert build_submission(define(render="never")) == build_submission(define())


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"auto": "product", "each": "li"}, "--each cannot be used with --auto product"),
        ({"auto": "list", "example": "a=b"}, "--example cannot be used with --auto list"),
        ({"auto": "table", "each": "//table"}, "must be a CSS selector for tables"),
        ({"auto": "product", "require": "colour"}, "colour is not an extracted field"),
        ({"extract": "price=auto:price"}, "requires the option 'auto'"),
        ({"extract": "a=h1", "each": "auto:recipe"}, "one of product, article, list, table"),
        ({"wait_for": "li", "render": "never"}, "--wait-for requires --render"),
        ({"click": "//button", "render": "always"}, "--click must be a CSS selector"),
        ({"wait_for": "h1::text", "render": "always"}, "without ::text"),
    ],
)
def test_invalid_combinations_are_rejected(values, message):
    with pytest.raises(InvalidOption, match=message):
        define(**values)
