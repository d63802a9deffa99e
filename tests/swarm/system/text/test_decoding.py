import pytest

from swarm.system.text.decoding import decode_text


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("X-Shop: café", "utf-8"),
        ("X-Shop: café", "utf-8-sig"),
        ("X-Shop: café", "utf-16"),
        ("X-Shop: café", "cp1252"),
        ("ภาษาไทย", "cp874"),
        ("https://例え.jp/あいう", "shift_jis"),
    ],
)
def test_saved_text_is_decoded(text, encoding):
    assert decode_text(f"{text}\r\n\x1a".encode(encoding)) == f"{text}\r\n"
