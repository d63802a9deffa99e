"""The two regressions, applied with the weights in ``weights.json``."""

from __future__ import annotations

import itertools
import json
from functools import cache
from importlib import resources
from typing import Final

from swarm.apps.crawler.extract.auto.body.content import describe_content
from swarm.apps.crawler.extract.auto.body.context import describe_context, to_probability
from swarm.apps.crawler.extract.auto.body.layout import Layout

#: Weights are stored as whole hundredths, so a sum does not depend on the order of a set of features.
WEIGHT_SCALE: Final = 100
INTERCEPT: Final = "intercept"
#: A text is a guess if the model expects it to match the true one with a lower F1.
MIN_EXPECTED_F1: Final = 0.9


def choose_paragraphs(layout: Layout) -> tuple[list[int], bool]:
    """Return the indexes of the paragraphs that are an article's text, and whether the model is confident."""
    probabilities = predict(layout, *_load_weights())
    chosen = [index for index, probability in probabilities.items() if probability > 0.5]
    expected = {index: len(layout.paragraphs[index].text) * probability for index, probability in probabilities.items()}
    right = sum(expected[index] for index in chosen)
    found = sum(len(layout.paragraphs[index].text) for index in chosen)
    return chosen, 2 * right >= MIN_EXPECTED_F1 * (found + sum(expected.values()))


def predict(layout: Layout, content: dict[str, int], context: dict[str, int]) -> dict[int, float]:
    """Return the probability that each candidate is part of the text, by index, given both sets of weights."""
    scores = [
        sum(map(content.get, features, itertools.repeat(0)), content[INTERCEPT]) / WEIGHT_SCALE
        for features in describe_content(layout)
    ]
    return {
        index: to_probability(
            sum([context.get(name, 0) * value for name, value in features.items()], context[INTERCEPT]) / WEIGHT_SCALE
        )
        for index, features in describe_context(layout, scores)
    }


@cache
def _load_weights() -> tuple[dict[str, int], dict[str, int]]:
    weights = json.loads(resources.files(__package__).joinpath("weights.json").read_bytes())
    return weights["content"], weights["context"]
