"""The classes that an untrusted result may have. The worker and the caller apply the same rules.

Being imported does not make a class safe: a finalizer acts on its attributes, and compiled code trusts its state.
"""

from __future__ import annotations

import copyreg
import enum
import inspect
import re
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Collection
from types import MemberDescriptorType, SimpleNamespace
from typing import Any, Final

from swarm.apps.programs.encoding.data_classes import is_data_class
from swarm.content.call_values import Rejection, name_type
from swarm.content.recent_types import FROZEN_DICTS
from swarm.content.serialization.instances import find_class_attribute, read_attributes, set_attributes

TRUST_HINT: Final = (
    "return plain values, or pass --trust-results (trust_results=True) to unpickle the results of trusted workers"
)
#: The built-in types that hold an instance's contents, most specific first.
_BASES: Final = (
    *(OrderedDict, defaultdict, dict, list, deque, set, frozenset, tuple, *FROZEN_DICTS),
    *(str, bytes, int, float, SimpleNamespace, BaseException, object),
)
#: The classes that may be values themselves, as in ``dtype=float``.
NUMERIC_CLASSES: Final = re.compile(r"(numpy\.)?(bool_?|u?int|float|complex)\d*")
_LIBRARY_CLASSES: Final = re.compile(
    r"collections\.(Counter|UserDict|UserList)|argparse\.Namespace"
    r"|(numpy\.linalg|scipy\.(stats|optimize|integrate))\.[\w.]+Results?"
    r"|scipy\.stats\.\w+\.ConfidenceInterval|scipy\.optimize\.\w+\.LbfgsInvHessProduct"
    r"|scipy\.integrate\._ivp\.\w+\.(OdeSolution|\w+DenseOutput)|sklearn\.utils\._bunch\.Bunch"
    r"|sklearn\.calibration\._CalibratedClassifier|pylint\.(utils\.linterstats\.LinterStats|checkers\.\w+\.LineSet)"
    r"|subprocess\.CompletedProcess|urllib\.parse\.(Defrag|Parse|Split)Result(Bytes)?"
)
_ESTIMATORS: Final = re.compile(
    r"sklearn\.(calibration|covariance|cross_decomposition|decomposition|discriminant_analysis|dummy|feature_selection"
    r"|impute|kernel_ridge|linear_model|mixture|multiclass|multioutput|naive_bayes|pipeline|preprocessing)\..+"
)
#: Other classes that those of the program may extend.
_MIXINS: Final = re.compile(
    r"abc\.ABC|typing\.(Generic|Protocol)|(collections\.abc|sklearn\.base)\.\w+|pydantic\.\w+\.(Base|Root)Model"
)
_PICKLING_METHODS: Final = ("__reduce__", "__reduce_ex__", "__getstate__", "__setstate__")
#: The pickling methods that these modules generate only copy the attributes.
_CLASS_GENERATORS: Final = ("dataclasses", "attr._make")
#: Some of SciPy's results keep their array library in the attribute ``_xp``.
_ARRAY_MODULES: Final = re.compile(r"(scipy\.\w+\.array_api_compat\.)?numpy")
#: The attributes of built-in exceptions that are outside ``__dict__``, and that a subclass may set itself.
_EXCEPTION_FIELDS: Final = {
    OSError: ("errno", "strerror", "filename", "filename2"),
    ImportError: ("name", "path"),
    AttributeError: ("name",),
    SyntaxError: ("msg", "filename", "lineno", "offset", "text"),
    SystemExit: ("code",),
    StopIteration: ("value",),
}


def reject_class(kind: type, reason: str = "") -> Rejection:
    problem = f"has the unsupported type {name_type(kind)}"
    return Rejection(f"{problem} ({reason})" if reason else problem, TRUST_HINT)


def find_base(kind: type) -> Any:
    return next(base for base in _BASES if base in kind.__mro__)


def check_class(kind: type, own_modules: Collection[str]) -> None:
    """Raise ``Rejection`` unless instances can be rebuilt safely from their contents and attributes."""
    if find_class_attribute(kind, "__del__") is not None:
        raise reject_class(kind, "it has __del__")
    if issubclass(kind, enum.Enum):
        if issubclass(kind, enum.Flag) and kind.__module__ not in own_modules:
            raise reject_class(kind)
    elif issubclass(kind, BaseException):
        for base in kind.__mro__:
            if base.__module__ != "builtins" and inspect.isbuiltin(vars(base).get("__new__")):
                raise reject_class(kind, "it is compiled")
    elif kind.__module__ in own_modules or not _is_listed(kind):
        _check_plain_class(kind, kind, own_modules)


def _is_listed(kind: type) -> bool:
    if _ESTIMATORS.fullmatch(name_type(kind)) and "sklearn.base.BaseEstimator" in map(name_type, kind.__mro__):
        return True
    return kind in _BASES or bool(_LIBRARY_CLASSES.fullmatch(name_type(kind)))


def _check_plain_class(kind: type, ancestor: type, own_modules: Collection[str]) -> None:
    if ancestor.__module__ not in own_modules and (ancestor in copyreg.dispatch_table or not is_data_class(ancestor)):
        raise reject_class(kind, "" if ancestor is kind else f"it extends {name_type(ancestor)}")
    members = vars(ancestor)
    for name in _PICKLING_METHODS:
        if name in members and getattr(members[name], "__globals__", {}).get("__name__") not in _CLASS_GENERATORS:
            raise reject_class(kind, f"it has {name}")
    # It may return a singleton. In an immutable class, it only takes the place of __init__.
    if "__new__" in members and not issubclass(kind, (tuple, frozenset, str, bytes, int, float, *FROZEN_DICTS)):
        raise reject_class(kind, "it has __new__")
    for base in ancestor.__bases__:
        if base.__module__ in own_modules or not (_is_listed(base) or _MIXINS.fullmatch(name_type(base))):
            _check_plain_class(kind, base, own_modules)


def read_state(value: object) -> dict[str, Any]:
    """Return the attributes of an instance of a checked class."""
    state = read_attributes(value)
    if isinstance(value, BaseException):
        for kind, names in _EXCEPTION_FIELDS.items():
            if isinstance(value, kind):
                fields = {name: vars(kind)[name].__get__(value) for name in names}
                state = {name: field for name, field in fields.items() if field is not None} | state
    if "_attrs_cached_hash" in state:  # it depends on the hash seed
        state["_attrs_cached_hash"] = None
    if _has_array_module(value, state):
        state["_xp"] = state["_xp"].__name__
    _check_state(value, state)
    return state


def write_state(value: object, state: dict[str, Any]) -> None:
    _check_state(value, state)
    if _has_array_module(value, state):
        state["_xp"] = sys.modules[state["_xp"]]
    set_attributes(value, state)


def _has_array_module(value: object, state: dict[str, Any]) -> bool:
    return state.get("_xp") is not None and type(value).__module__.startswith("scipy.")


def _check_state(value: object, state: dict[str, Any]) -> None:
    kind = type(value)
    for name, attribute in state.items():
        if type(name) is not str or is_special(name):
            raise reject_class(kind, "it has a special attribute")
        member = find_class_attribute(kind, name)
        if callable(member) and callable(attribute):
            raise reject_class(kind, f"it replaces the method {name}")
        if isinstance(member, MemberDescriptorType) and issubclass(member.__objclass__, UnicodeError | defaultdict):
            raise reject_class(kind, f"it replaces the built-in attribute {name}")
    if isinstance(value, dict) and hasattr(kind, "__getattr__") and any(map(is_special, dict.keys(value))):
        raise reject_class(kind, "it has a special attribute")
    _check_library_state(value, state)


def _check_library_state(value: object, state: dict[str, Any]) -> None:
    kind = type(value)
    if _has_array_module(value, state) and not _ARRAY_MODULES.fullmatch(state["_xp"]):
        raise reject_class(kind, "it does not use NumPy")
    if state.get("memory") is not None and "sklearn.pipeline.Pipeline" in map(name_type, kind.__mro__):
        raise reject_class(kind, "it would load pickles from its cache directory")


def is_special(name: object) -> bool:
    """Return whether libraries may act on an attribute, as NumPy reads the address in ``__array_interface__``."""
    return isinstance(name, str) and name[:2] == name[-2:] == "__" and name not in ("__notes__", "__doc__", "__name__")
