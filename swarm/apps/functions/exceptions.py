"""The description of a function's exception, from which ``swarm.apps.functions.pool.exceptions`` rebuilds it."""

from __future__ import annotations

import contextlib
import os
import sys
import traceback
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import MemberDescriptorType
from typing import Any, Final

import attrs

from swarm.apps.functions.messages import Privacy
from swarm.content.call_reports import MAX_DEPTH, Raised
from swarm.content.locations import MAIN_NAMES, name_module
from swarm.content.serialization.codec import Codec, Encoding
from swarm.errors import UnsupportedValue
from swarm.executors.tracebacks import list_frames, mask_message, mask_text, read_message
from swarm.system.text.secrets import is_sensitive_name

#: A traceback omits the code that calls the function.
_OWN_DIRECTORIES: Final = tuple(f"{Path(__file__).parents[1] / name}{os.sep}" for name in ("functions", "programs"))
#: The limit on each argument and attribute that leaves the machine.
MAX_VALUE_BYTES: Final = 4096
#: The attributes of built-in exceptions that their arguments do not restore.
_BUILT_IN_SLOTS: Final[Mapping[type, tuple[str, ...]]] = {ImportError: ("name", "path"), AttributeError: ("name",)}


class WorkerFault(Exception):
    """A call has failed because of its worker, such as one whose disk is full. The message is the cause."""


def list_slots(kind: type) -> dict[str, MemberDescriptorType]:
    """Return the descriptors of the attributes that a class of exceptions keeps outside ``__dict__``."""
    slots: dict[str, MemberDescriptorType] = {}
    for base in reversed(kind.__mro__):
        members = vars(base)
        names = members if "__slots__" in members else _BUILT_IN_SLOTS.get(base, ())
        slots |= {name: members[name] for name in names if isinstance(members[name], MemberDescriptorType)}
    return slots


def find_class(module: object, qualified_name: str) -> type | None:
    """Look up a class that a worker names."""
    found = find_member(module, qualified_name)
    return found if isinstance(found, type) else None


def find_member(module: object, qualified_name: str) -> object:
    found = module
    for name in qualified_name.split("."):
        found = getattr(found, "__dict__", {}).get(name)  # getattr could run a lazy import
    return found


def list_imported_classes(raised: Raised) -> Iterator[type[BaseException]]:
    """Yield those of an exception's classes that this process has imported, most specific first."""
    main = sys.modules["__main__"]
    main_names = (*MAIN_NAMES, name_module(vars(main)))
    for module, qualified_name in raised.classes:
        found = find_class(main if module in main_names else sys.modules.get(module), qualified_name)
        if found is not None and issubclass(found, BaseException):
            yield found


def create_exception(kind: type, args: tuple[Any, ...], base: type | None = None) -> Any:
    """Create an exception with only the built-in constructor that ``base``, or else its class, inherits."""
    built_in: Any = next(parent for parent in (base or kind).__mro__ if parent.__module__ == "builtins")
    if issubclass(kind, SyntaxError | BaseExceptionGroup) and len(args) == 2 and _is_lazy(args[1]):
        raise TypeError("the constructor would expand a sequence of any length")
    error = built_in.__new__(kind, *args)
    try:
        built_in.__init__(error, *args)  # sets attributes such as errno
    except TypeError:
        object.__setattr__(error, "args", args)  # the class may be frozen
    return error


def _is_lazy(value: object) -> bool:
    """Return whether iterating over a value could run code, or take any amount of time."""
    return type(value) not in (list, tuple, dict, set, str, bytes, int, float, type(None))


def make_encodable(text: str) -> str:
    """Replace lone surrogates, which JSON cannot hold."""
    return text.encode(errors="backslashreplace").decode()


@attrs.frozen
class Describer:
    """A writer of descriptions.

    Attributes:
        privacy: Unless it is None, directories, source code and secrets are left out.
    """

    codec: Codec
    privacy: Privacy | None

    @property
    def is_local(self) -> bool:
        return self.privacy is None

    def describe(self, error: BaseException, depth: int = MAX_DEPTH) -> Raised:
        def describe_link(linked: BaseException | None) -> Raised | None:
            return self.describe(linked, depth - 1) if linked is not None and depth else None

        message = read_message(error)
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        # Other texts, such as a parser's whole document, are as private as the function's output.
        public = None if self.privacy is None or self.privacy.sends_output else message
        arguments = () if members else list_arguments(error)
        args = self._select(dict(enumerate(arguments)), public)
        state = _list_attributes(error)
        attributes = self._select(state, public)
        return Raised(
            classes=tuple((base.__module__, base.__qualname__) for base in type(error).__mro__[:-2]),
            message=make_encodable(message if self.is_local else mask_message(message, None, os.environ)),
            state=self._encode([args.get(index, "…") for index in range(len(arguments))], attributes),
            attributes=tuple(make_encodable(str(name)) for name in state),
            lacks_arguments=len(args) < len(arguments),
            frames=tuple(map(make_encodable, _format_frames(error) if self.is_local else list_frames(error))),
            cause=describe_link(error.__cause__ if error.__suppress_context__ else error.__context__),
            members=tuple(filter(None, map(describe_link, members))),
        )

    def _select(self, values: Mapping[Any, object], public: str | None) -> dict[Any, object]:
        """Return those of the values that can be sent, masked if necessary."""
        selected = {}
        for name, value in values.items():
            with contextlib.suppress(UnsupportedValue):
                size_bytes = len(self.codec.encode_arguments("", [value], {}, Encoding.JSON_IF_SMALL).data)
                if self.is_local:
                    selected[name] = value
                elif size_bytes <= MAX_VALUE_BYTES and not is_sensitive_name(str(name)):
                    selected[name] = _mask(value, public)
        return selected

    def _encode(self, args: list[object], attributes: dict[str, object]) -> bytes:
        try:
            return self.codec.encode_arguments("", args, attributes, Encoding.JSON_IF_SMALL).data
        except UnsupportedValue:
            return b""


def list_arguments(error: BaseException) -> tuple[Any, ...]:
    if isinstance(error, OSError):  # its args omit the file names
        arguments: tuple[Any, ...] = OSError.__reduce__(error)[1]  # type: ignore[assignment]
        return arguments
    return error.args


def _list_attributes(error: BaseException) -> dict[str, object]:
    attributes = dict(vars(error))
    for name, slot in list_slots(type(error)).items():
        with contextlib.suppress(AttributeError):  # the slot is empty
            value = slot.__get__(error)
            # An empty built-in slot reads as None, but from Python 3.15, repr() shows one that is set to that.
            if value is not None or slot.__objclass__ not in _BUILT_IN_SLOTS:
                attributes[name] = value
    return attributes


def _mask(value: Any, public: str | None) -> object:
    """Mask the texts in a plain value.

    Raises:
        UnsupportedValue: The value is not plain, or has a text that is not a part of ``public``.
    """
    if value is None or type(value) in (bool, int, float):
        return value
    if isinstance(value, str | bytes | os.PathLike):
        text = value.decode("latin-1") if isinstance(value, bytes) else os.fsdecode(value)
        if public is None or text in public or repr(text)[1:-1] in public:
            masked = mask_text(text, os.environ)
            return masked.encode("latin-1", "replace") if isinstance(value, bytes) else masked
    if type(value) in (list, tuple):
        return type(value)(_mask(item, public) for item in value)
    if type(value) is dict:
        return {_mask(key, public): _mask(value[key], public) for key in value if not is_sensitive_name(str(key))}
    raise UnsupportedValue("the value cannot be masked")


def _format_frames(error: BaseException) -> list[str]:
    steps = traceback.extract_tb(error.__traceback__)
    steps[:] = [step for step in steps if not step.filename.startswith(_OWN_DIRECTORIES)]
    return [line.removeprefix("  ") for line in "".join(steps.format()).splitlines()]
