"""A class has the same fingerprint in each run, until it is edited."""

import pydantic
import pytest

from swarm.apps.programs.pickles.digests import Describer, digest_inherited, digest_stable


def define_model(default):
    inner = pydantic.create_model("Inner", name=(str, default))
    return pydantic.create_model("Outer", rows=(list[inner], []))


@pytest.mark.parametrize(
    "digest",
    [lambda kind: digest_inherited(kind, {}, id).value, lambda kind: digest_stable(Describer({}, id).dumps(kind))],
    ids=["own lane", "workers"],
)
def test_addresses_of_classes_do_not_count_but_other_numbers_do(digest):
    models = [define_model(default) for default in ("job:123456789", "job:123456789", "job:123456780")]
    first, same, edited = map(digest, models)
    assert first == same != edited
