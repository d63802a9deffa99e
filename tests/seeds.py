"""Parameters for tests that repeat a rule with further seeds before a release."""

import pytest


def list_seeds(count, *, in_ci=1):
    return [*range(in_ci), *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(in_ci, count))]
