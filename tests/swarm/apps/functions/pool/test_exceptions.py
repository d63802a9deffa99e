"""Exceptions that a child describes and the pool rebuilds."""

import pickle

import attrs
import numpy as np
import pydantic
import pytest

from swarm import task
from swarm.apps.functions.definitions import get_definition
from swarm.apps.functions.exceptions import Describer
from swarm.apps.functions.messages import Privacy
from swarm.apps.functions.pool.routes import LocalRoute
from swarm.apps.functions.pool.sent_code import SentRoute
from swarm.client import Result
from swarm.content.call_reports import encode_report
from swarm.content.manifest import Manifest, UrlOutcome
from swarm.content.serialization.codec import Codec
from swarm.executors.tracebacks import describe_exception
from swarm.model import Reason, Status


@attrs.frozen
class Rejected(Exception):
    order: int


class Slotted(Exception):
    __slots__ = ("__line", "empty", "password")

    def __init__(self):
        self.__line = 7
        self.password = 1234

    @property
    def line(self):
        return self.__line


def transfer(error, *, route=LocalRoute, name="shop.order", is_task=False, privacy=None):
    result = Result(
        task="t0",
        urls=(),
        status=Status.FAILED,
        reason=Reason.EXECUTOR_ERROR,
        detail=describe_exception(error, None, {}),
        report=encode_report(Describer(Codec(), privacy).describe(error), ""),
    )
    return route(name=name, is_task=is_task).read_failure(result)


@pytest.mark.parametrize("is_task", [False, True])
@pytest.mark.parametrize(
    ("original", "name"),
    [
        (ModuleNotFoundError("No module named 'lxml'", name="lxml"), "name"),
        (ImportError("cannot import", path="/app/shop.py"), "path"),
        (AttributeError("no price", name="price"), "name"),
        (np.exceptions.AxisError(3, 2), "axis"),
        (Rejected(5), "order"),
        (Slotted(), "line"),
    ],
)
def test_slots_arrive(original, name, is_task):
    error = transfer(original, is_task=is_task)
    for copy in (error, pickle.loads(pickle.dumps(error))):  # noqa: S301
        assert isinstance(copy, type(original))
        assert getattr(copy, name) == getattr(original, name)
    assert error.__notes__ == []


def test_a_stored_result_from_an_outdated_module_is_a_gap():
    outcome = UrlOutcome(url="call:", differences=("another version of the module rates",))
    manifest = Manifest(task="t0", worker="worker", kind="call", outcomes=(outcome,))
    result = Result(task="t0", urls=(), status=Status.COMPLETED, manifest=manifest)
    assert "another version of the module rates" in str(LocalRoute(name="f", is_task=True).find_gap_error(result))


@pytest.mark.parametrize(("option", "expected"), [(None, tuple), (True, tuple), (False, list)])
def test_tuples_are_kept_unless_the_option_is_false(option, expected):
    route = LocalRoute.for_function(get_definition(task(keep_tuples=option)(lambda pair: pair)))
    assert route.codec.keeps_tuples is (expected is tuple)


def test_slots_are_as_private_as_other_attributes():
    error = transfer(Slotted(), privacy=Privacy())
    assert (error.line, hasattr(error, "password"), hasattr(error, "empty")) == (7, False, False)
    assert error.__notes__ == ["These parts of the exception were not sent: password"]


def test_class_that_cannot_be_rebuilt_is_named():
    with pytest.raises(pydantic.ValidationError) as raised:
        pydantic.TypeAdapter(int).validate_python("many")
    note = transfer(raised.value).__notes__[0]
    assert note == "`except ValidationError` does not match, as that class cannot be rebuilt. Catch ValueError."


@pytest.mark.parametrize("route", [LocalRoute, SentRoute])
def test_message_of_a_task_function_is_one_masked_line(route):
    original = ValueError("cannot read\nhttps://user:hunter2@shop.example/x")
    error = transfer(original, route=route, is_task=True)
    assert error.message.startswith("cannot read https://")
    assert "hunter2" not in error.message + str(error)
    assert error.args == original.args
    assert "hunter2" in str(transfer(original, route=route))


def test_error_of_a_task_function_always_has_an_argument():
    assert transfer(KeyError(), is_task=True).args == ("shop.order() raised KeyError",)
    assert transfer(KeyError()).args == ()


def test_timeout_error_of_a_task_function_is_reported_once(caplog):
    transfer(TimeoutError(), name="shop.plain")
    for _ in range(2):
        assert isinstance(transfer(TimeoutError(), name="shop.slow", is_task=True), TimeoutError)
    (message,) = caplog.messages
    assert message.startswith("shop.slow() raised TimeoutError")
