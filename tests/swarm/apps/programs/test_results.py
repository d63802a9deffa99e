"""Results of the drop-ins. Tests import the slowest libraries themselves, because every process collects this file."""

import datetime as dt
import io
import subprocess
import sys
from collections import Counter, defaultdict

import numpy as np
import pandas as pd
import pyarrow as pa
import pydantic
import pytest
from dateutil import tz
from scipy import sparse

from harness import result_samples
from harness.patience import TEST_TIMEOUT_S
from harness.result_samples import (
    AUTUMN,
    LIBRARY_OBJECTS,
    OBJECTS,
    Finalized,
    Node,
    Order,
    Restored,
    pack,
    unpack,
)
from harness.tied import tied
from swarm.apps.programs.encoding.results import pack_result
from swarm.errors import MalformedInput, UnsupportedValue

X = np.random.default_rng(0).random((20, 3))
Y = np.arange(20) % 2


@pytest.mark.parametrize("may_pickle", [False, True])
def test_plain_values_pass_through(may_pickle):
    for value in [None, [(1, 2)] * 3, {"a": {1}, "b": X}, Counter("aa"), [dt.date.min] * 2, pd.DataFrame(X), X[0, 0]]:
        assert pack_result(value, (), may_pickle=may_pickle, dumps=None) is value


@pytest.mark.parametrize("value", OBJECTS, ids=lambda value: type(value).__name__)
def test_objects_arrive_unchanged(value):
    copy = unpack(pack(value))
    assert (type(copy), repr(copy), str(copy)) == (type(value), repr(value), str(value))


def describe(value):
    if isinstance(value, io.IOBase):
        return value.__getstate__()
    if isinstance(value, dt.datetime):
        return repr(value), value.utcoffset(), value.tzname(), value.tzinfo
    if isinstance(value, tuple):
        return repr(value), value.__reduce_ex__(4)[1]
    if isinstance(value, np.ma.MaskedArray) and value is not np.ma.masked:
        return repr(value), repr(value.data), repr(value.mask), value.hardmask, value.flags.f_contiguous
    if isinstance(value, pa.Array | pa.ChunkedArray):
        return value
    if isinstance(value, pd.Series):
        return repr(value), list(value)
    return repr(value), value if isinstance(value, pa.Table | pydantic.BaseModel) else None


@pytest.mark.parametrize("value", LIBRARY_OBJECTS, ids=lambda value: type(value).__name__)
def test_objects_of_libraries_arrive_unchanged(value):
    copy = unpack(pack(value))
    assert (type(copy), describe(copy)) == (type(value), describe(value))


def test_model_keeps_its_private_attributes_and_unset_fields():
    order = Order(item=1)
    order._note = "urgent"
    copy = unpack(pack(order))
    assert (copy._note, copy.model_fields_set) == ("urgent", {"item"})


def test_converted_value_may_be_in_a_cycle_but_not_contain_itself():
    orders = [Order(item=None)]
    orders[0].item = orders
    copy = unpack(pack(orders))
    assert copy[0].item is copy
    with pytest.raises(UnsupportedValue, match="contains itself"):
        pack(orders[0])


def test_shared_references_cycles_and_memory_order_are_kept():
    first, second = unpack(pack([[0]] * 2))
    assert first is second
    cycle = (Node(),)
    cycle[0].owner = cycle
    copy = unpack(pack(cycle))
    assert copy[0].owner is copy
    assert unpack(pack([X.T]))[0].flags.f_contiguous


def test_long_chain_of_objects_arrives():
    head = None
    for index in range(2000):
        head = Node(index=index, next=head)
    assert unpack(pack(head)).next.index == 1998


@pytest.mark.slow
def test_scipy_results_arrive_unchanged():
    from scipy import integrate, optimize, stats

    test = stats.ttest_ind(X[:, 0], X[:, 1])
    solution = integrate.solve_ivp(lambda _, y: -y, (0, 1), [1.0], dense_output=True)
    minimum = optimize.minimize(optimize.rosen, [0, 0], method="L-BFGS-B")
    for value in (test, minimum, stats.linregress(X[:, 0], Y), stats.pearsonr(X[:, 0], Y), stats.describe(X)):
        assert repr(unpack(pack(value))) == repr(value)
    assert unpack(pack(test)).confidence_interval() == test.confidence_interval()
    assert unpack(pack(solution)).sol(0.5) == solution.sol(0.5)


@pytest.mark.slow
def test_fitted_estimators_predict_the_same():
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.decomposition import PCA
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression, Ridge
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler

    classifier = CalibratedClassifierCV(LogisticRegression(), cv=2)
    for steps in [(OneHotEncoder(), Ridge()), (SimpleImputer(), StandardScaler(), PCA(2), classifier)]:
        model = make_pipeline(*steps).fit(X, Y)
        assert (unpack(pack(model)).predict(X) == model.predict(X)).all()


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (Finalized(), "Finalized .it has __del__"),
        (Restored(), "Restored .it has __setstate__"),
        (pack, "type function"),
        (Node, "type type"),
        (defaultdict(Node, a=1), "defaultdict"),
        (pd.DataFrame([Node()]), "Node"),
        (pd.CategoricalDtype(), "incomplete"),
        (AUTUMN.replace(tzinfo=tz.tzlocal()), "tzlocal"),
        (pa.table({"a": [1]}, metadata={"pandas": "{}"}), "metadata"),
        (pa.array([b"0" * 16], pa.uuid()), "Arrow type"),
        (pa.array([[1]]), "Arrow type"),
        (Order(item=1, __array_interface__={}), "special attribute"),
    ],
)
def test_unsupported_result_is_named(value, problem):
    check_unsupported(value, problem)


@pytest.mark.slow
def test_unsupported_estimator_is_named():
    from sklearn.linear_model import Ridge
    from sklearn.pipeline import make_pipeline
    from sklearn.svm import SVC

    check_unsupported(SVC(), "SVC")
    check_unsupported(make_pipeline(Ridge(), memory="cache"), "cache directory")


def check_unsupported(value, problem):
    with pytest.raises(UnsupportedValue, match=rf"result\[1\]\['a'\]\.part.*{problem}.*--trust-results"):
        pack([0, {"a": Node(part=value)}])
    assert type(unpack(pack(value, may_pickle=True), may_pickle=True)) is type(value)


def test_pickle_needs_permission():
    with pytest.raises(MalformedInput, match="pickled"):
        unpack(pack(Node(), may_pickle=True))


@pytest.mark.parametrize("action", ["class", "type", "sparse", "convert"])
def test_worker_cannot_choose_other_classes(action):
    own = result_samples.__name__
    for name in [("this", "s"), ("os", "getpid"), ("subprocess", "Popen"), (own, "Path"), (own, "Finalized")]:
        with pytest.raises(MalformedInput):
            unpack({"$objects": [[action, "==", *name]]})
    assert "this" not in sys.modules


def test_worker_cannot_set_special_attributes():
    from scipy import optimize

    for value in (Node(a=1), optimize.OptimizeResult(a=1)):
        packed = pack(value)
        packed["$objects"][-2][-2] = "__array_interface__"
        with pytest.raises(MalformedInput, match="special attribute"):
            unpack(packed)


@pytest.mark.parametrize("convert", [pd.Series, pd.DataFrame, lambda series: series.to_frame().T])
def test_worker_cannot_give_numpy_an_address_through_a_label(convert):
    series = pd.Series([{"data": (8, False)}], ["__array_interface__"])
    with pytest.raises(MalformedInput, match="__array_interface__"):
        pack(convert(series))


def test_worker_cannot_give_a_model_special_attributes():
    packed = pack(Order(item=1, other=2))
    next(step[2] for step in packed["$objects"] if step[2] == {"other": 2})["__array_interface__"] = {}
    with pytest.raises(MalformedInput, match="special attribute"):
        unpack(packed)


@pytest.mark.parametrize(
    ("zone", "problem"), [("/etc/passwd", "unknown time zone"), ("Asia/Tokyo", "other rules on this machine")]
)
def test_time_zone_must_be_known_and_agree(zone, problem):
    packed = pack(AUTUMN.replace(tzinfo=tz.gettz("Europe/Paris")))
    packed["$objects"][-2][-1] = zone
    with pytest.raises(MalformedInput, match=problem):
        unpack(packed)


def test_conversions_cannot_share_a_part_without_a_limit():
    steps = [["value", "=", np.zeros(10**7)], *[["convert", "==@", "numpy", "matrix", 0]] * 100]
    with pytest.raises(MalformedInput, match="shared too often"):
        unpack({"$objects": steps})


@pytest.mark.parametrize(("name", "indices"), [("indices", [0, 2]), ("indices", [-1, 0]), ("indptr", [0, 2, 0])])
def test_invalid_sparse_indices_are_rejected(name, indices):
    array = sparse.csr_array(np.eye(2))
    getattr(array, name)[:] = indices
    with pytest.raises(MalformedInput, match="sparse array"):
        unpack(pack(array))


@pytest.mark.parametrize(("width", "depth"), [(1, 2000), (2, 60)])
def test_tuple_that_cannot_be_hashed_safely_is_rejected(width, depth):
    steps = [["create", "=" + "@" * width, 0, *[index] * width] for index in range(depth)]
    with pytest.raises(MalformedInput, match="too deep or too large"):
        unpack({"$objects": [["class", "==", "builtins", "tuple"], *steps]})


@pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs frozendict")
def test_frozendict_that_cannot_be_hashed_safely_is_rejected():
    steps = [["create", "==@", 0, "key", index] for index in range(2000)]
    with pytest.raises(MalformedInput, match="too deep or too large"):
        unpack({"$objects": [["class", "==", "builtins", "frozendict"], *steps]})


@pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs sentinel")
def test_name_of_a_sentinel_leads_to_no_other_object():
    with pytest.raises(MalformedInput, match="another class"):
        unpack({"$objects": [["convert", "====", "builtins", "sentinel", "os", "environ"]]})


@pytest.mark.parametrize("name", ["SyntaxError", "ExceptionGroup"])
def test_exception_does_not_expand_a_range(name):
    with pytest.raises(MalformedInput, match="any length"):
        unpack({"$objects": [["class", "==", "builtins", name], ["create", "===", 0, "", range(10**6)]]})


def test_sparse_matrix_keeps_wide_indices():
    matrix = sparse.csr_matrix(np.eye(2))
    matrix.indices = matrix.indices.astype("i8")
    matrix.indptr = matrix.indptr.astype("i8")
    assert unpack(pack(matrix)).indices.dtype == "i8"


@pytest.mark.slow
@pytest.mark.parametrize("count", [3000, pytest.param(10_000, marks=pytest.mark.exhaustive)])
def test_damaged_results_raise_only_malformed_input(count):
    command = tied([sys.executable, "-m", result_samples.__name__, "1", str(count)])
    assert 0.05 < int(subprocess.check_output(command, timeout=TEST_TIMEOUT_S)) / count < 0.9
