"""The conversions of pandas' frames, series, indexes and scalars.

A frame is sent column by column, each in the layout that pandas keeps it in: a NumPy array, or Arrow's buffers. Arrow's
stream format is not used, because it can carry compression, extension types and metadata that pandas acts on.
"""

from __future__ import annotations

import datetime as dt
from types import NoneType
from typing import Any, Final

import numpy as np
import pandas as pd

from swarm.content.call_values import MAX_VALUE_BYTES, Rejection, TooLarge
from swarm.content.serialization.conversions import ZONE, Conversion, check_zone, check_zone_key

_COLUMN: Final = (np.ndarray, pd.api.extensions.ExtensionArray)
#: pandas would convert fixed-width strings and records, for which NumPy allocates many times their declared width.
_COLUMN_KINDS: Final = "biufcmMO"
_OPTIONAL_TEXT: Final = (str, NoneType)
#: pandas warns about a frame with more than 100 blocks, so a wide frame is copied into a few.
_MAX_SEPARATE_COLUMNS: Final = 32
_MAX_FREQUENCY_CHARS: Final = 32
#: In these years, pytz agrees with ``zoneinfo``. It rounds earlier offsets to minutes, and has no later clock changes.
_FIRST_PYTZ_YEAR: Final = 1973
_LAST_PYTZ_YEAR: Final = 2037


def _get_values(holder: Any) -> Any:
    """Return the array behind a series or an index."""
    if len(holder) > MAX_VALUE_BYTES:
        raise TooLarge
    if not isinstance(holder.dtype, np.dtype):
        return holder.array
    if holder.dtype.kind not in _COLUMN_KINDS:
        raise Rejection(f"has a column of the unsupported dtype {holder.dtype}", "convert it with .astype(object)")
    return holder.to_numpy()


def _check_column(values: Any, length: int | None = None) -> Any:
    """Reject what pandas would broadcast, or expand to its declared shape."""
    if not isinstance(values, _COLUMN) or values.ndim != 1 or length not in (None, len(values)):
        raise ValueError("a column has the wrong shape")
    if isinstance(values, np.ndarray) and values.dtype.kind not in _COLUMN_KINDS:
        raise ValueError("a column has an unsupported dtype")
    return values


def _check_codes(codes: Any) -> Any:
    if _check_column(codes).dtype.kind != "i":
        raise ValueError("a column does not hold integers")
    return codes


def _check_labels(columns: list[Any], *indexes: Any) -> None:
    """Reject the label from which NumPy would take a memory address. The items of a series are also its attributes."""
    if any(values.dtype == object for values in columns):
        for index in indexes:
            if index.dtype.kind in "OU" and index.nlevels == 1 and "__array_interface__" in index:
                raise ValueError("a series or a frame has the label __array_interface__")


def _build_series(values: Any, index: Any, name: object, attributes: dict[Any, Any]) -> Any:
    series = pd.Series(_check_column(values, len(index)), index, values.dtype, name, copy=False)
    _check_labels([values], index)
    series.attrs = attributes
    return series


def _get_attributes(value: Any) -> dict[Any, Any]:
    if not value.flags.allows_duplicate_labels:
        raise Rejection("has a flag that cannot be sent", "use .set_flags(allows_duplicate_labels=True)")
    return dict(value.attrs)


def _split_frame(frame: Any) -> list[object]:
    return [frame.columns, frame.index, [_get_values(series) for _, series in frame.items()], _get_attributes(frame)]


def _build_frame(labels: Any, index: Any, columns: list[Any], attributes: dict[Any, Any]) -> Any:
    if len(labels) != len(columns):
        raise ValueError("a frame's columns do not match their labels")
    rows = pd.RangeIndex(len(index))
    series = {position: _build_series(values, rows, None, {}) for position, values in enumerate(columns)}
    frame = pd.DataFrame(series, rows, copy=len(columns) > _MAX_SEPARATE_COLUMNS)
    _check_labels(columns, index, labels)
    frame.index = index
    frame.columns = labels
    frame.attrs = attributes
    return frame


def _parse_frequency(text: str) -> Any:
    if len(text) > _MAX_FREQUENCY_CHARS:
        raise ValueError("a frequency is too long")
    return pd.tseries.frequencies.to_offset(text)


def _name_frequency(index: Any) -> str | None:
    if not isinstance(index, pd.DatetimeIndex | pd.TimedeltaIndex) or index.freq is None:
        return None
    try:
        if _parse_frequency(index.freqstr) == index.freq:
            return str(index.freqstr)
    except ValueError:
        pass  # a DateOffset has no name
    hint = "set the index's freq to None, and set it again on the other side"
    raise Rejection(f"has an index with the custom frequency {index.freqstr}", hint)


def _build_index(values: Any, name: object = None, frequency: str | None = None) -> Any:
    index = pd.Index(_check_column(values), dtype=values.dtype, name=name, copy=False, tupleize_cols=False)
    if frequency is None:
        return index
    if not isinstance(index, pd.DatetimeIndex | pd.TimedeltaIndex):
        raise ValueError("an index with a frequency does not hold times")
    # Across a clock change, pandas creates indexes whose frequency its public setter rejects. Pickle bypasses it too.
    holder = index if hasattr(index, "_freq") else index.array  # it depends on the version of pandas
    holder._freq = _parse_frequency(frequency)
    return index


def _expand_range(index: Any) -> Any:
    return _build_index(_get_values(index), index.name) if isinstance(index, pd.RangeIndex) else index


def _check_level(index: Any) -> Any:
    """Reject a range, which pandas would expand to its declared length."""
    if not isinstance(index, pd.Index) or isinstance(index, pd.RangeIndex):
        raise ValueError("a level or a list of categories has the wrong type")
    return index


def _split_multi_index(index: Any) -> list[object]:
    return [list(map(_expand_range, index.levels)), list(index.codes), list(index.names)]


def _build_multi_index(levels: list[Any], codes: list[Any], names: list[Any]) -> Any:
    return pd.MultiIndex(list(map(_check_level, levels)), list(map(_check_codes, codes)), names=names)


def _build_categorical(codes: Any, categories: Any, is_ordered: bool) -> Any:
    return pd.Categorical.from_codes(_check_codes(codes), _check_level(categories), is_ordered)


def _split_zone(zone: Any) -> object:
    """Return a time zone, or its name if it is from pytz, which pandas 2 uses for named zones."""
    if type(zone).__module__.startswith("pytz") and zone.zone:
        return check_zone_key(zone.zone)
    return check_zone(zone)


def _localize(moments: Any, zone: dt.tzinfo | str | None) -> Any:
    if zone is None:
        return moments
    if isinstance(zone, str):
        zone = _find_pytz_zone(check_zone_key(zone), moments)
    return moments.tz_localize("UTC").tz_convert(zone)


def _find_pytz_zone(key: str, moments: Any) -> Any:
    """Return a zone of pytz. If that is not installed, return the key, provided that it gives the same local times."""
    try:
        import pytz
    except ImportError:
        if key != "UTC" and np.any((moments.year < _FIRST_PYTZ_YEAR) | (moments.year > _LAST_PYTZ_YEAR)):
            raise
        return key
    return pytz.timezone(key)


def _split_datetimes(values: Any) -> list[object]:
    return [np.asarray(values, f"M8[{values.unit}]"), _split_zone(values.tz)]


def _build_datetimes(values: Any, zone: dt.tzinfo | str | None) -> Any:
    if _check_column(values).dtype.kind != "M":
        raise ValueError("a column does not hold times")
    return _localize(pd.array(values, copy=False), zone)


def _build_periods(ordinals: Any, frequency: str) -> Any:
    return pd.arrays.PeriodArray(_check_codes(ordinals), dtype=pd.PeriodDtype(frequency[:_MAX_FREQUENCY_CHARS]))


def _build_intervals(left: Any, right: Any, closed: str) -> Any:
    return pd.arrays.IntervalArray.from_arrays(_build_index(left), _build_index(right), closed)


def _convert_masked(tag: str, kind: type) -> Conversion:
    return Conversion(
        tag,
        kind,
        (np.ndarray, np.ndarray),
        lambda values: [values.to_numpy(values.dtype.numpy_dtype, na_value=False), values.isna()],
        lambda values, mask: kind(_check_column(values), _check_column(mask, len(values))),
    )


def _build_string_dtype(storage: str, uses_na: bool) -> Any:
    return pd.StringDtype(storage) if uses_na else pd.StringDtype(storage, na_value=np.nan)


def _split_strings(values: Any) -> list[object]:
    return [values.to_numpy(object, na_value=None).tolist(), values.dtype.na_value is pd.NA]


def _build_strings(items: list[Any], uses_na: bool) -> Any:
    if not set(map(type, items)) <= {str, np.str_, NoneType}:
        raise ValueError("a column does not hold strings")
    return pd.array(items, _build_string_dtype("python", uses_na))


def _split_arrow(values: Any) -> list[object]:
    from swarm.content.serialization import arrow

    uses_na = values.dtype.na_value is pd.NA if isinstance(values.dtype, pd.StringDtype) else None
    return [*arrow.split_column(values.__arrow_array__()), uses_na]


def _build_arrow(description: list[Any], nulls: Any, buffers: list[Any], uses_na: bool | None) -> Any:
    from swarm.content.serialization import arrow

    column = arrow.build_column(description, _check_column(nulls), buffers)
    if uses_na is None:
        return pd.arrays.ArrowExtensionArray(column)
    if description not in (["string"], ["large_string"]):
        raise ValueError("a column does not hold strings")
    return pd.array(column, _build_string_dtype("pyarrow", uses_na))


_INDEX_TYPES: Final = (
    pd.Index,
    pd.CategoricalIndex,
    pd.DatetimeIndex,
    pd.IntervalIndex,
    pd.PeriodIndex,
    pd.TimedeltaIndex,
)
_ARROW_TYPES: Final = (pd.arrays.ArrowExtensionArray, pd.arrays.ArrowStringArray)

CONVERSIONS: Final = (
    Conversion("pandas.frame", pd.DataFrame, (pd.Index, pd.Index, list, dict), _split_frame, _build_frame),
    Conversion(
        "pandas.series",
        pd.Series,
        (_COLUMN, pd.Index, object, dict),
        lambda series: [_get_values(series), series.index, series.name, _get_attributes(series)],
        _build_series,
    ),
    *(
        Conversion(
            "pandas.index",
            kind,
            (_COLUMN, object, _OPTIONAL_TEXT),
            lambda index: [_get_values(index), index.name, _name_frequency(index)],
            _build_index,
        )
        for kind in _INDEX_TYPES
    ),
    Conversion(
        "pandas.range_index",
        pd.RangeIndex,
        (range, object),
        lambda index: [range(index.start, index.stop, index.step), index.name],
        pd.RangeIndex.from_range,
    ),
    Conversion("pandas.multi_index", pd.MultiIndex, (list, list, list), _split_multi_index, _build_multi_index),
    Conversion(
        "pandas.categorical",
        pd.Categorical,
        (np.ndarray, pd.Index, bool),
        lambda values: [values.codes, _expand_range(values.categories), bool(values.ordered)],
        _build_categorical,
    ),
    Conversion(
        "pandas.datetimes", pd.arrays.DatetimeArray, (np.ndarray, (*ZONE, str)), _split_datetimes, _build_datetimes
    ),
    Conversion(
        "pandas.periods",
        pd.arrays.PeriodArray,
        (np.ndarray, str),
        lambda values: [values.asi8, values.freqstr],
        _build_periods,
    ),
    Conversion(
        "pandas.intervals",
        pd.arrays.IntervalArray,
        (_COLUMN, _COLUMN, str),
        lambda values: [_get_values(values.left), _get_values(values.right), values.closed],
        _build_intervals,
    ),
    _convert_masked("pandas.booleans", pd.arrays.BooleanArray),
    _convert_masked("pandas.integers", pd.arrays.IntegerArray),
    _convert_masked("pandas.floats", pd.arrays.FloatingArray),
    Conversion("pandas.strings", pd.arrays.StringArray, (list, bool), _split_strings, _build_strings),
    *(
        Conversion("pandas.arrow", kind, (list, np.ndarray, list, (bool, NoneType)), _split_arrow, _build_arrow)
        for kind in _ARROW_TYPES
    ),
    Conversion(
        "pandas.timestamp",
        pd.Timestamp,
        (np.datetime64, (*ZONE, str)),
        lambda moment: [moment.to_datetime64(), _split_zone(moment.tz)],
        lambda moment, zone: _localize(pd.Timestamp(moment), zone),
    ),
    Conversion("pandas.timedelta", pd.Timedelta, (np.timedelta64,), lambda span: [span.to_timedelta64()], pd.Timedelta),
    Conversion(
        "pandas.period",
        pd.Period,
        (int, str),
        lambda period: [period.ordinal, period.freqstr],
        lambda ordinal, frequency: pd.Period(ordinal=ordinal, freq=frequency[:_MAX_FREQUENCY_CHARS]),
    ),
    Conversion(
        "pandas.interval",
        pd.Interval,
        (object, object, str),
        lambda interval: [interval.left, interval.right, interval.closed],
        pd.Interval,
    ),
    Conversion("pandas.na", type(pd.NA), (), lambda _: [], lambda: pd.NA),
    Conversion("pandas.nat", type(pd.NaT), (), lambda _: [], lambda: pd.NaT),
)
