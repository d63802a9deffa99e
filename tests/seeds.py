"""Parameters for tests that repeat a rule with further seeds or combinations before a release."""

import itertools

import pytest


def list_seeds(count, *, in_ci=1):
    return [*range(in_ci), *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(in_ci, count))]


def list_combinations(*axes):
    """Return the cross product of the axes. CI runs only its diagonal, which has each value of each axis."""
    diagonal = [tuple(axis[index % len(axis)] for axis in axes) for index in range(max(map(len, axes)))]
    return [
        pytest.param(*values, marks=() if values in diagonal else pytest.mark.exhaustive)
        for values in itertools.product(*axes)
    ]
