"""Template strings, frozen dictionaries and sentinels arrive unchanged. This file must compile on Python 3.11."""

import builtins
import sys

import pytest

from swarm.content.serialization.classes import find_classes
from swarm.content.serialization.codec import Codec, Encoding
from swarm.content.serialization.layout import RESULT_TAG, RecordWriter
from swarm.content.serialization.records import digest_record, to_json_record
from swarm.errors import MalformedInput, UnsupportedValue

pytestmark = pytest.mark.skipif(sys.version_info < (3, 14), reason="it needs template strings")
since_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs frozendict and sentinel")


def encode(value):
    return Codec().encode_result(value, Encoding.JSON_IF_POSSIBLE).data


def test_a_template_keeps_its_parts():
    template = eval('t"{(1, 2)!r:>8}{3} left"')  # noqa: S307
    assert repr(Codec().decode_result(encode(template))) == repr(template)
    field = {"value": 3, "expression": "3", "conversion": None, "format_spec": ""}
    assert to_json_record(encode(template))["result"][1:] == [field, " left"]


def test_a_template_with_adjacent_strings_is_malformed():
    writer = RecordWriter()
    writer.add("list", ["a", "b"])
    writer.add("template", [None], [0])
    writer.add(RESULT_TAG, [None], [0])
    with pytest.raises(MalformedInput, match="adjacent strings"):
        Codec().decode_result(writer.finish())


@since_3_15
def test_a_frozendict_is_a_value_and_a_key():
    frozen = builtins.frozendict
    value = {frozen(b=1, a=(2,)): frozen({3: [frozen()]})}
    assert repr(Codec().decode_result(encode(value))) == repr(value)
    assert to_json_record(encode(frozen(a=1))) == {"result": {"a": 1}}
    first, reordered, mutable = map(digest_record, map(encode, [frozen(a=1, b=2), frozen(b=2, a=1), {"a": 1, "b": 2}]))
    assert first == reordered != mutable


@since_3_15
def test_a_sentinel_needs_an_annotation_and_keeps_its_identity():
    missing = builtins.sentinel("MISSING")

    def look_up(default: int | missing):
        pass

    codec = Codec(classes=find_classes(look_up))
    data = codec.encode_result([missing], Encoding.JSON_IF_POSSIBLE).data
    assert codec.decode_result(data)[0] is missing
    with pytest.raises(MalformedInput, match="annotations do not name"):
        Codec().decode_result(data)
    with pytest.raises(UnsupportedValue, match="unsupported type sentinel"):
        encode(missing)


@since_3_15
@pytest.mark.parametrize("error", ["RuntimeError", "SystemExit"])
@pytest.mark.parametrize("annotation", ["Y", "'Y'", "list[boom.Y]", "Alias", "T"])
def test_a_lazy_import_that_fails_does_not_fail_the_search_for_classes(tmp_path, monkeypatch, annotation, error):
    (tmp_path / "boom.py").write_text(f"raise {error}")
    monkeypatch.syspath_prepend(tmp_path)
    source = "from http import HTTPStatus\nlazy import boom\nlazy from boom import Y\ntype Alias = Y\n"
    namespace = {"__name__": "program"}
    exec(f"{source}def f[T: Y](a: {annotation}) -> HTTPStatus: pass", namespace)  # noqa: S102
    # annotationlib gives no annotations after a SystemExit, so only the module leads to the class.
    classes = find_classes(namespace["f"], with_module=error == "SystemExit")
    assert list(classes) == ["http.HTTPStatus"]
