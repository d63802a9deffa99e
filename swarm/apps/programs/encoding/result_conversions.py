"""The conversions of results that cannot be rebuilt from their attributes, to simpler parts and back.

A ``split`` function raises an exception if a value would not arrive unchanged. A ``build`` function gets untrusted
parts, and passes only checked data to a library. It may copy a part, but nothing within a part, because the decoder
counts only the parts' own sizes. It uses only libraries that the program has imported.
"""

from __future__ import annotations

import datetime as dt
import functools
import itertools
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from types import NoneType
from typing import Any, Final, NamedTuple

from swarm.apps.functions.exceptions import find_member
from swarm.apps.programs.encoding.result_classes import is_special
from swarm.content.call_values import name_type
from swarm.content.scalars import SCALAR_TYPES
from swarm.content.serialization import registry
from swarm.content.serialization.conversions import build_template, check_zone_key, split_interpolation

_IMAGE_MODES: Final = re.compile(r"1|L|LA|P|PA|I|F|I;16[LB]?|RGB|RGBA|CMYK|YCbCr|LAB|HSV")
_MAX_NAME_CHARS: Final = 100_000
_POLARS_NUMBERS: Final = re.compile(r"Boolean|U?Int(8|16|32|64)|Float(32|64)")
#: The name, dimensions, data, attributes and encoding.
_VARIABLE_PARTS: Final = 5


class Conversion(NamedTuple):
    """The way in which the instances of some classes are sent. ``build`` gets the class, and then the parts."""

    #: A pattern for the full names of the classes.
    classes: str
    split: Callable[[Any], Sequence[Any]]
    build: Callable[..., Any]
    #: The action of the step.
    action: str = "convert"
    #: It applies to the subclasses of one class, which must also pass ``check_class``.
    is_for_subclasses: bool = False


@functools.lru_cache(1024)
def find_conversion(kind: type) -> Conversion | None:
    for conversion in _CONVERSIONS:
        candidates = kind.__mro__ if conversion.is_for_subclasses else [kind]
        if any(re.fullmatch(conversion.classes, name_type(candidate)) for candidate in candidates):
            return conversion
    return None


def _require(condition: object, problem: str = "it has invalid parts") -> None:
    if not condition:
        raise ValueError(problem)


def _require_types(values: Iterable[object], *kinds: type) -> None:
    """Check exact types, because a library would expand a range, and call the methods of other objects."""
    _require(set(map(type, values)) <= set(kinds), "it has a part of an unsupported type")


def _require_arrays(*values: object) -> None:
    _require_types(values, sys.modules["numpy"].ndarray)


def _copy_attributes(attributes: Any) -> dict[Any, Any]:
    """Copy a dictionary whose items can be read as the attributes of an object."""
    _require_types([attributes], dict)
    _require(not any(map(is_special, attributes)), "it has a special attribute")
    return dict(attributes)


def _build_record(kind: Any, items: Any, named: Any) -> object:
    _require((type(items), type(named)) == (tuple, dict))
    _require_types([*items, *named.values()], *SCALAR_TYPES)
    return kind(items, named)


def _build_from_text(kind: Any, text: Any) -> object:
    _require_types([text], str)
    return kind(text)


def _split_sentinel(value: Any) -> Sequence[object]:
    parts = [value.__module__, value.__name__]
    _require(_find_sentinel(type(value), *parts) is value, "its module does not have it under that name")
    return parts


def _find_sentinel(_: type, module: Any, name: Any) -> object:
    """Look up a name. The decoder rejects any object that is not a sentinel."""
    _require_types([module, name], str)
    return find_member(sys.modules.get(module), name)


def _build_interpolation(kind: Any, value: object, *texts: Any) -> object:
    _require_types(texts, str, NoneType)
    return kind(value, *texts)


def _build_typed_array(kind: Any, code: Any, item_bytes: Any, data: Any) -> object:
    _require((type(code), type(item_bytes), type(data)) == (str, int, bytes))
    _require(code not in "uw" and kind(code).itemsize == item_bytes, "it has an unsupported type code")
    return kind(code, data)


def _split_stream(stream: Any) -> Any:
    *state, attributes = stream.__getstate__()
    _require(not attributes, "it has attributes")
    return state


def _build_stream(kind: Any, *state: Any) -> object:
    _require_types(state, bytes, str, int, NoneType)
    _require(state[-1] <= len(state[0]), "its position is beyond its end")
    stream = kind()
    stream.__setstate__((*state, None))
    return stream


def _describe_zone(zone: Any) -> list[object]:
    match name_type(type(zone)).split("."):
        case ["pytz", "_FixedOffset"]:
            return ["pytz", zone._minutes]
        case ["pytz", *_] if hasattr(zone, "_tzinfos"):
            return ["pytz", zone.zone, zone._utcoffset, zone._dst, zone._tzname]
        case ["pytz", *_]:
            return ["pytz", zone.zone]
        case ["dateutil", "tz", _, "tzutc"]:
            return ["dateutil"]
        case ["dateutil", "tz", _, "tzoffset"]:
            return ["dateutil", zone.tzname(None), zone.utcoffset(None)]
        case ["dateutil", "tz", _, "tzfile"]:
            return ["dateutil", zone._filename.rpartition("zoneinfo/")[2]]
    raise ValueError(f"it has a time zone of the type {name_type(type(zone))}")


def _build_zone(*description: object) -> Any:
    _require_types(description, str, int, dt.timedelta, NoneType)
    match description:
        case "pytz", int(minutes):
            return sys.modules["pytz"].FixedOffset(minutes)
        case "pytz", str(key), *period:
            zone = sys.modules["pytz"].timezone(check_zone_key(key))
            return zone._tzinfos[tuple(period)] if period else zone
        case ("dateutil",):
            return sys.modules["dateutil.tz"].tzutc()
        case "dateutil", str() | None as name, dt.timedelta() as offset:
            return sys.modules["dateutil.tz"].tzoffset(name, offset)
        case "dateutil", str(key):
            return sys.modules["dateutil.tz"].gettz(check_zone_key(key))
    raise ValueError("it has an invalid time zone")


def _split_clock(clock: Any) -> Sequence[object]:
    description = _describe_zone(clock.tzinfo)
    _require(_build_zone(*description) == clock.tzinfo, "it has a custom time zone")
    return [clock.replace(tzinfo=None), clock.utcoffset(), *description]


def _build_clock(kind: Any, naive: Any, offset: object, *description: object) -> object:
    _require(type(naive) is kind and type(offset) in (dt.timedelta, NoneType))
    clock = naive.replace(tzinfo=_build_zone(*description))
    _require(clock.utcoffset() == offset, "its time zone has other rules on this machine")
    return clock


def _split_model(model: Any) -> Sequence[object]:
    state = sys.modules["pydantic.main"].BaseModel.__getstate__(model)
    parts = [state[name] for name in ("__dict__", "__pydantic_extra__", "__pydantic_private__")]
    return [set(model.model_fields_set), *(None if part is None else _copy_attributes(part) for part in parts)]


def _build_model(kind: Any, given: Any, fields: Any, extra: Any, private: Any) -> object:
    _require_types([given], set)
    model = object.__new__(kind)
    object.__setattr__(model, "__dict__", _copy_attributes(fields))
    object.__setattr__(model, "__pydantic_fields_set__", given)
    if not kind.__pydantic_root_model__ or private is not None:
        for name, part in (("__pydantic_extra__", extra), ("__pydantic_private__", private)):
            object.__setattr__(model, name, None if part is None else _copy_attributes(part))
    return model


def _split_view(array: Any) -> Sequence[object]:
    _require(getattr(array, "_mmap", None) is None, "it maps a file")
    return [sys.modules["numpy"].asarray(array)]


def _build_view(kind: Any, array: Any) -> object:
    _require_arrays(array)
    return array.view(kind)


def _split_masked(array: Any) -> Sequence[object]:
    _require(not array._optinfo, "it has attributes")
    return [
        array.data,
        None if array.mask is sys.modules["numpy.ma"].nomask else array.mask,
        array._fill_value,
        array.hardmask,
    ]


def _build_masked(kind: Any, data: Any, mask: Any, fill_value: Any, is_hard: Any) -> object:
    _require_arrays(data, *(part for part in (mask, fill_value) if part is not None))
    _require(type(is_hard) is bool and (fill_value is None or fill_value.ndim == 0))
    array = kind(data, hard_mask=is_hard)
    if mask is not None:
        _require((mask.shape, mask.dtype) == (data.shape, sys.modules["numpy.ma"].make_mask_descr(data.dtype)))
        array._mask = mask.copy("K")
    array._fill_value = fill_value  # the setter would cast the default, which may not fit the dtype
    return array


def _split_sparse(value: Any) -> list[object]:
    _require(value.ndim == 2, "it does not have two dimensions")
    indices = (value.row, value.col) if value.format == "coo" else (value.indices, value.indptr)
    return [*map(int, value.shape), value.data, *indices]


def _build_sparse(kind: Any, rows: int, columns: int, *arrays: Any) -> object:
    """Build a sparse array, after checking the indices that SciPy's compiled code would trust."""
    numpy = sys.modules["numpy"]
    _require_types([rows, columns], int)
    _require(all(type(one) is numpy.ndarray and one.ndim == 1 for one in arrays), "a sparse array has invalid parts")
    data, first, second = (array.copy() for array in arrays)
    if data.dtype.kind not in "biufc" or not {first.dtype, second.dtype} <= {numpy.dtype("i4"), numpy.dtype("i8")}:
        raise ValueError("a sparse array has an invalid dtype")
    is_wide = first.dtype == "i8"  # the constructor of a matrix narrows its indices
    if kind.__name__.startswith("coo"):
        _check_indices(first, rows)
        _check_indices(second, columns)
        built = kind((data, (first, second)), shape=(rows, columns))
        if is_wide:
            built.coords = (built.row.astype("i8"), built.col.astype("i8"))
        return built
    _check_indices(first, columns if kind.__name__.startswith("csr") else rows)
    _check_indices(second, len(data) + 1)
    _require((second[1:] >= second[:-1]).all(), "a sparse array has decreasing offsets")
    built = kind((data, first, second), shape=(rows, columns))
    if is_wide:
        built.indices = built.indices.astype("i8")
        built.indptr = built.indptr.astype("i8")
    return built


def _check_indices(indices: Any, limit: int) -> None:
    if indices.size and not 0 <= int(indices.min()) <= int(indices.max()) < limit:
        raise ValueError("a sparse array has an index out of range")


def _split_series(series: Any) -> Sequence[object]:
    return registry.find_by_type(type(series)).split(series)  # type: ignore[union-attr]


def _build_series(kind: Any, *parts: Any) -> object:
    conversion: Any = registry.find_by_type(kind)
    _require(all(map(isinstance, parts, conversion.signature)) and type(parts[-1]) is dict)
    return conversion.build(*parts)


def _split_pandas_dtype(dtype: Any) -> Sequence[object]:
    series = sys.modules["pandas"].Series([], dtype=dtype)
    _require(repr(series.dtype) == repr(dtype), "it is incomplete")
    return [series]


def _build_pandas_dtype(_: type, series: Any) -> object:
    _require_types([series], sys.modules["pandas"].Series)
    return series.dtype


def _split_arrow_array(array: Any) -> Sequence[object]:
    from swarm.content.serialization import arrow

    description, nulls, buffers = arrow.split_column(sys.modules["pyarrow"].chunked_array([array]))
    return [description, nulls, *buffers]  # type: ignore[misc]


def _build_arrow_array(_: type, description: Any, nulls: Any, *buffers: Any) -> object:
    from swarm.content.serialization import arrow

    _require_arrays(nulls)
    _require(type(description) is list and nulls.ndim == 1)
    return arrow.build_column(description, nulls, list(buffers))


def _build_chunked_array(_: type, empty: Any, *chunks: Any) -> object:
    pyarrow = sys.modules["pyarrow"]
    _require(all(isinstance(chunk, pyarrow.Array) for chunk in (empty, *chunks)))
    return pyarrow.chunked_array(chunks, empty.type)


def _check_names(names: Sequence[str]) -> None:
    """Limit the names of a table's columns. Arrow copies each, even if all of them are one object."""
    _require(sum(map(len, names)) <= _MAX_NAME_CHARS, "the names of its columns are too long")


def _split_table(table: Any) -> Sequence[object]:
    # Metadata can name extension types, and pandas acts on it.
    _require(not table.schema.metadata and not any(field.metadata for field in table.schema), "it has metadata")
    _require(table.num_columns or not table.num_rows, "it has rows without columns")
    _check_names(table.schema.names)
    return [table.schema.names, [field.nullable for field in table.schema], *table.columns]


def _build_table(kind: Any, names: Any, are_nullable: Any, *columns: Any) -> object:
    pyarrow = sys.modules["pyarrow"]
    _require_types([names, are_nullable], list)
    _require_types([*names, *are_nullable], str, bool)
    _check_names(names)
    _require(all(isinstance(column, pyarrow.Array | pyarrow.ChunkedArray) for column in columns))
    fields = zip(names, [column.type for column in columns], are_nullable, strict=True)
    table = kind.from_arrays(list(columns), schema=pyarrow.schema(itertools.starmap(pyarrow.field, fields)))
    table.validate()
    return table


def _build_polars_dtype(name: str, unit: str | None, zone: str | None) -> Any:
    polars = sys.modules["polars"]
    if name == "Datetime":
        return polars.Datetime(unit, zone and check_zone_key(zone))
    if name == "Duration":
        return polars.Duration(unit)
    is_supported = name in ("String", "Binary", "Date", "Time") or _POLARS_NUMBERS.fullmatch(name)
    _require(is_supported, f"it has the dtype {name:.60}")
    return getattr(polars, name)


def _split_polars_series(series: Any) -> Sequence[object]:
    dtype = series.dtype
    description: list[Any] = [
        type(dtype).__name__,
        getattr(dtype, "time_unit", None),
        getattr(dtype, "time_zone", None),
    ]
    _require(_build_polars_dtype(*description) == dtype)
    if description[0] in ("String", "Binary"):
        return [series.name, *description, *series.to_list()]
    values = series.to_physical().fill_null(strategy="zero").to_numpy()
    return [series.name, *description, values, series.is_null().to_numpy()]


def _build_polars_series(kind: Any, name: Any, dtype_name: Any, unit: Any, zone: Any, *data: Any) -> object:
    _require_types([name, dtype_name, unit, zone], str, NoneType)
    dtype = _build_polars_dtype(dtype_name, unit, zone)
    if dtype_name in ("String", "Binary"):
        _require_types(data, str if dtype_name == "String" else bytes, NoneType)
        return kind(name, data, dtype)
    _require_arrays(*data)
    values, nulls = data
    expected = kind([], dtype=dtype).to_physical().to_numpy().dtype
    _require((values.ndim, values.dtype, nulls.shape, nulls.dtype) == (1, expected, values.shape, bool))
    if values.dtype == bool:  # compiled code trusts that each byte is 0 or 1
        values = values.view("u1") != 0
    return kind(name, values.copy()).scatter(nulls.nonzero()[0], None).cast(dtype)


def _split_polars_frame(frame: Any) -> Sequence[object]:
    _require(frame.width or not frame.height, "it has rows without columns")
    return frame.get_columns()  # type: ignore[no-any-return]


def _build_polars_frame(kind: Any, *columns: Any) -> object:
    _require_types(columns, sys.modules["polars"].Series)
    _require(len(set(map(len, columns))) <= 1)
    return kind({column.name: column for column in columns})


def _split_xarray(value: Any) -> Sequence[object]:
    is_array = type(value).__name__ == "DataArray"
    variables = [(value.name, value.variable), *value.coords.variables.items()] if is_array else value.variables.items()
    parts = [list(value.coords), dict(value.attrs), dict(value.encoding)]
    for name, variable in variables:
        data = variable._data
        if type(data).__name__ == "PandasIndexingAdapter":
            data = data.array if data.array.dtype == variable.dtype else variable.values
        parts += [name, variable.dims, data, dict(variable.attrs), dict(variable.encoding)]
    copy = _build_xarray(type(value), *parts)
    _require(_describe_xarray(copy) == _describe_xarray(value), "it has a custom index")
    return parts


def _describe_xarray(value: Any) -> object:
    dtypes = [(name, variable.dtype) for name, variable in value.coords.variables.items()]
    return dtypes, {name: (type(index), type(value.indexes[name])) for name, index in value.xindexes.items()}


def _build_xarray(kind: Any, coordinates: Any, attributes: Any, encoding: Any, *parts: Any) -> Any:
    xarray = sys.modules["xarray"]
    _require(type(coordinates) is list and len(parts) % _VARIABLE_PARTS == 0)
    _require_types(coordinates, str)
    variables = [
        _build_variable(*parts[start : start + _VARIABLE_PARTS]) for start in range(0, len(parts), _VARIABLE_PARTS)
    ]
    if kind is xarray.DataArray:
        (name, variable), *others = variables
        value = kind(variable, dict(others), name=name, attrs=variable.attrs)
    else:
        value = kind(dict(variables), attrs=_copy_attributes(attributes)).set_coords(coordinates)
    value.encoding = _copy_attributes(encoding)
    return value


def _build_variable(name: Any, dimensions: Any, data: Any, attributes: Any, encoding: Any) -> tuple[object, Any]:
    pandas = sys.modules["pandas"]
    _require_types([dimensions], tuple)
    _require_types([name, *dimensions], str, NoneType)
    _require(not any(map(is_special, (name, *dimensions))), "it has a special attribute")
    indexes = (pandas.Index, pandas.DatetimeIndex, pandas.TimedeltaIndex)
    _require(type(data) in (sys.modules["numpy"].ndarray, *indexes), "its data is not in a NumPy array")
    variable = sys.modules["xarray"].Variable(
        dimensions, data, _copy_attributes(attributes), _copy_attributes(encoding)
    )
    _require(variable.dtype == data.dtype, "xarray would convert its data")
    return name, variable


def _check_pixels(mode: str, width: int, height: int, data: bytes) -> None:
    _require(_IMAGE_MODES.fullmatch(mode), "it has an unsupported mode")
    _require(width > 0 and 0 < width * height <= len(data) * (8 if mode == "1" else 1), "it has an unsupported size")


def _split_image(image: Any) -> Sequence[object]:
    data = image.tobytes()
    _check_pixels(image.mode, image.width, image.height, data)
    palette = (image.palette.mode, bytes(image.getpalette(image.palette.mode))) if image.palette else (None, None)
    return [image.mode, *image.size, data, *palette, dict(image.info)]


def _build_image(_: type, mode: Any, width: Any, height: Any, data: Any, *rest: Any) -> object:
    palette_mode, palette, info = rest
    _require(tuple(map(type, (mode, width, height, data, info))) == (str, int, int, bytes, dict))
    _check_pixels(mode, width, height, data)
    image = sys.modules["PIL.Image"].frombytes(mode, (width, height), data)
    if palette is not None:
        _require(type(palette) is bytes and palette_mode in ("RGB", "RGBA"), "it has an unsupported palette")
        image.putpalette(palette, palette_mode)
    image.info = info
    return image


def _split_graph(graph: Any) -> Sequence[object]:
    caches = {name for name in vars(graph) if isinstance(getattr(type(graph), name, None), functools.cached_property)}
    caches.add("__networkx_cache__")
    return [{name: value for name, value in vars(graph).items() if name not in caches}]


def _build_graph(kind: Any, attributes: Any) -> object:
    graph = kind()
    vars(graph).update(_copy_attributes(attributes))
    _require(not any(map(callable, attributes.values())), "it replaces a method")
    return graph


def _split_geometry(geometry: Any) -> Sequence[object]:
    """Return the number of each member's rings, and their coordinates. The parser of WKB recurses without a limit."""
    shapely = sys.modules["shapely"]
    members = [list(shapely.get_rings(member)) or [member] for member in shapely.get_parts(geometry)]
    lines = [shapely.get_coordinates(line, include_z=geometry.has_z) for line in itertools.chain(*members)]
    parts = [] if geometry.is_empty else [list(map(len, members)), *lines]
    copy, original = shapely.to_wkb([_build_geometry(type(geometry), *parts), geometry], include_srid=True)
    _require(copy == original, "it has an SRID, measures or empty parts")
    return parts


def _build_geometry(kind: Any, counts: Any = None, *lines: Any) -> object:
    if counts is None:
        return kind()
    _require_arrays(*lines)
    _require(type(counts) is list and all(line.ndim == 2 and line.size and line.dtype == float for line in lines))
    _require_types(counts, int)
    member_kind = getattr(sys.modules["shapely"], kind.__name__.removeprefix("Multi"))
    remaining = iter(lines)
    members = []
    for count in counts:
        outline, *holes = itertools.islice(remaining, count)
        members.append(member_kind(outline, holes) if holes else member_kind(outline))
    return members[0] if member_kind is kind else kind(members)


_CONVERSIONS: Final = (
    Conversion(
        r"time\.struct_time|os\.(stat_result|terminal_size)|posix\.times_result|resource\.struct_rusage",
        lambda record: record.__reduce__()[1],
        _build_record,
    ),
    Conversion(r"ipaddress\.IPv[46](Address|Interface|Network)", lambda value: [str(value)], _build_from_text),
    Conversion(r"sentinel", _split_sentinel, _find_sentinel),
    Conversion(r"string\.templatelib\.Template", list, lambda _, *parts: build_template(parts)),
    Conversion(r"string\.templatelib\.Interpolation", split_interpolation, _build_interpolation),
    Conversion(r"array\.array", lambda array: [array.typecode, array.itemsize, array.tobytes()], _build_typed_array),
    Conversion(r"_io\.(Bytes|String)IO", _split_stream, _build_stream),
    Conversion(r"datetime\.(date)?time", _split_clock, _build_clock),
    Conversion(r"pydantic\.main\.BaseModel", _split_model, _build_model, is_for_subclasses=True),
    Conversion(r"numpy\.((rec\.)?recarray|matrix|memmap)", _split_view, _build_view),
    Conversion(r"numpy\.ma\.(core\.)?MaskedArray", _split_masked, _build_masked),
    Conversion(r"numpy\.ma\.core\.MaskedConstant", lambda _: [], lambda kind: kind()),
    Conversion(r"scipy\.sparse\._\w+\.(csr|csc|coo)_(array|matrix)", _split_sparse, _build_sparse, "sparse"),
    Conversion(r"pandas\.(core\.series\.)?Series", _split_series, _build_series),
    Conversion(r"pandas\.[\w.]+Dtype", _split_pandas_dtype, _build_pandas_dtype),
    Conversion(
        r"pyarrow\.lib\.ChunkedArray",
        lambda column: [sys.modules["pyarrow"].array([], column.type), *column.chunks],
        _build_chunked_array,
    ),
    Conversion(r"pyarrow\.lib\.\w+Array", _split_arrow_array, _build_arrow_array),
    Conversion(r"pyarrow\.lib\.(Table|RecordBatch)", _split_table, _build_table),
    Conversion(r"polars\.series\.series\.Series", _split_polars_series, _build_polars_series),
    Conversion(r"polars\.dataframe\.frame\.DataFrame", _split_polars_frame, _build_polars_frame),
    Conversion(r"xarray\.core\.\w+\.(DataArray|Dataset)", _split_xarray, _build_xarray),
    Conversion(r"PIL\.Image\.Image", _split_image, _build_image),
    Conversion(r"networkx\.classes\.\w+\.(Multi)?(Di)?Graph", _split_graph, _build_graph),
    Conversion(
        r"shapely\.geometry\.\w+\.(LinearRing|(Multi)?(Point|LineString|Polygon))", _split_geometry, _build_geometry
    ),
)
