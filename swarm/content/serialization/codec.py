"""The encoding and decoding of a call's arguments and result, in whichever encoding suits them."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path, PurePath
from typing import Any

import attrs
import msgspec

from swarm.content.call_json import dump_json
from swarm.content.call_values import (
    MAX_VALUE_BYTES,
    InputFile,
    JsonConverter,
    Rejection,
    TooLarge,
    escape_dict,
    from_json,
)
from swarm.content.calls import MAX_INLINE_BYTES, RESULT_KEY
from swarm.content.serialization.decoder import Decoder, OpenFile, translate_errors
from swarm.content.serialization.encoder import Encoder
from swarm.content.serialization.layout import ARGUMENTS_TAG, MARKER, RESULT_TAG
from swarm.errors import MalformedInput


class Encoding(enum.Enum):
    """The rule for choosing between JSON and the binary encoding."""

    #: Binary if JSON cannot hold the value.
    JSON_IF_POSSIBLE = enum.auto()
    #: Binary also if the JSON would exceed ``MAX_INLINE_BYTES``.
    JSON_IF_SMALL = enum.auto()


@attrs.frozen(kw_only=True)
class Encoded:
    """Encoded arguments or an encoded result, and what was found in them."""

    data: bytes = attrs.field(repr=False)
    is_binary: bool
    #: The handles from ``Pool.put`` among the arguments, each once.
    inputs: tuple[InputFile, ...] = ()
    #: The files in the result, in the order of their indexes in the record.
    files: tuple[Path, ...] = ()
    #: The first few paths.
    paths: tuple[PurePath, ...] = ()
    #: The start and end of each large part of the data that other calls may have too.
    parts: tuple[tuple[int, int], ...] = ()


@attrs.frozen(kw_only=True)
class _Values:
    """The values of one record."""

    values: Sequence[object]
    #: Returns what an error calls the value at an index.
    name: Callable[[int], str]
    #: The names of the last values, which are keyword arguments. None for a result.
    keywords: Sequence[str] | None = None


@attrs.frozen(kw_only=True)
class Codec:
    """The codec of one function. Encoding raises ``UnsupportedValue``, and decoding raises ``MalformedInput``."""

    #: The result of ``find_classes``.
    classes: Mapping[str, type] = attrs.field(factory=dict)
    #: If false, tuples become lists, unless they are within a key or a type other than a list, tuple or dict.
    keeps_tuples: bool = True
    #: Write sets in sorted order, for results that are compared. Otherwise, they keep the order that pickle would.
    sorts_sets: bool = False

    def encode_arguments(
        self, function: str, args: Sequence[object], kwargs: Mapping[str, object], encoding: Encoding
    ) -> Encoded:
        labels = [*range(1, len(args) + 1), *kwargs]
        values = _Values(
            values=[*args, *kwargs.values()],
            name=lambda index: f"{function}() argument {labels[index]}",
            keywords=list(kwargs),
        )
        return self._encode(values, f"the size of the arguments of {function}()", encoding)

    def encode_result(self, value: object, encoding: Encoding) -> Encoded:
        """Encode the whole record of a result."""
        return self._encode(_Values(values=[value], name=lambda _: "the result"), "the size of the result", encoding)

    def decode_arguments(
        self, data: bytes, locate: Callable[[InputFile], Path], check_path: Callable[[PurePath], None] | None = None
    ) -> tuple[list[Any], dict[str, Any]]:
        """Decode arguments.

        Args:
            data: The arguments, in either encoding.
            locate: Returns the path of an input file, or raises ``KeyError``.
            check_path: Raises ``MalformedInput`` for a path that the function must not get.
        """

        def locate_listed(file: InputFile) -> Path:
            try:
                return locate(file)
            except KeyError:
                raise MalformedInput("they refer to a file that the task does not list") from None

        with translate_errors():
            if data[:1] == MARKER:
                decoder = Decoder(self.classes, locate=locate_listed, check_path=check_path)
                *values, keywords = decoder.decode(data, ARGUMENTS_TAG)
                if type(keywords) is list and set(map(type, keywords)) <= {str}:
                    return _split_arguments(values, keywords)
            else:
                match from_json(msgspec.json.decode(data), locate_listed):
                    case [list(args), dict(kwargs)]:
                        return args, kwargs
        raise MalformedInput("expected [ARGS, KWARGS]")

    def decode_result(self, record: bytes, open_file: OpenFile | None = None) -> Any:
        """Decode the record of a result.

        Args:
            record: The record, in either encoding.
            open_file: Returns the size of the returned file with an index, and a function that streams it. It raises
                ``IndexError`` for a wrong index. Without it, files are rejected.
        """
        with translate_errors():
            if record[:1] == MARKER:
                (value,) = Decoder(self.classes, open_file=open_file).decode(record, RESULT_TAG)
                return value
            document = msgspec.json.decode(record)
            if type(document) is not dict or RESULT_KEY not in document:
                raise MalformedInput(f'it is not a single "{RESULT_KEY}" record')
            return from_json(document[RESULT_KEY])

    def _encode(self, values: _Values, size_name: str, encoding: Encoding) -> Encoded:
        max_bytes = MAX_INLINE_BYTES if encoding is Encoding.JSON_IF_SMALL else MAX_VALUE_BYTES
        with contextlib.suppress(Rejection):
            return self._encode_json(values, max_bytes)
        try:
            return self._encode_binary(values)
        except Rejection as rejection:
            raise rejection.to_error(size_name if isinstance(rejection, TooLarge) else "") from None

    def _encode_json(self, values: _Values, max_bytes: int) -> Encoded:
        inputs: list[InputFile] = []
        is_result = values.keywords is None
        converter = JsonConverter(None if is_result else inputs, max_bytes=max_bytes, keeps_tuples=self.keeps_tuples)
        converted = [converter.convert(value) for value in values.values]
        for keyword in values.keywords or ():
            converter.convert(keyword)
        if values.keywords is None:
            data = dump_json({RESULT_KEY: converted[0]}) + b"\n"
            size_bytes = len(data) - 1
        else:
            args, kwargs = _split_arguments(converted, values.keywords)
            data = dump_json([args, escape_dict(kwargs)])
            size_bytes = len(data)
        if size_bytes > max_bytes:
            raise TooLarge
        return Encoded(data=data, is_binary=False, inputs=tuple(dict.fromkeys(inputs)))

    def _encode_binary(self, values: _Values) -> Encoded:
        def locate(rejection: Rejection, index: int) -> None:
            rejection.steps.append(values.name(min(index, len(values.values) - 1)))

        encoder = Encoder(
            self.classes, keeps_tuples=self.keeps_tuples, is_result=values.keywords is None, sorts_sets=self.sorts_sets
        )
        if values.keywords is None:
            data = encoder.encode(RESULT_TAG, values.values, locate)
        else:
            data = encoder.encode(ARGUMENTS_TAG, [*values.values, values.keywords], locate)
        return Encoded(
            data=data,
            is_binary=True,
            inputs=tuple(dict.fromkeys(encoder.inputs)),
            files=tuple(encoder.files),
            paths=tuple(encoder.paths),
            parts=encoder.list_parts() if len(data) > MAX_INLINE_BYTES else (),
        )


def _split_arguments(values: list[Any], keywords: Sequence[str]) -> tuple[list[Any], dict[str, Any]]:
    count = max(len(values) - len(keywords), 0)
    return values[:count], dict(zip(keywords, values[count:], strict=True))
