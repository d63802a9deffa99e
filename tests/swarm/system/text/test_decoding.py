import pytest

from swarm.system.text.decoding import decode_text


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("X-Shop: café", "utf-8"),
        ("X-Shop: café", "utf-8-sig"),
        ("X-Shop: café", "utf-16"),
        ("X-Shop: café", "cp1252"),
        ("Il prodotto è disponibile. La quantità minima è di due pezzi. La spedizione è gratuita.", "cp1252"),
        ("Copyright © 2020 Acme® Inc.", "cp1252"),
        ("アイテムカタログ", "cp932"),
        ("ภาษาไทย", "cp874"),
        ("Zażółć gęślą jaźń, proszę pana", "iso8859-2"),
        ("Чай зелёный, цена за упаковку", "cp866"),
        ("A művelet sikeresen befejeződött", "cp1250"),
        ("商品名,価格①", "cp932"),
        ("상품 이름과 가격", "cp949"),
        ("商品名称和价格", "gbk"),
        ("商品名稱與價格", "big5"),
        ("https://例え.jp/あいう", "shift_jis"),
    ],
)
def test_saved_text_is_decoded(text, encoding):
    assert decode_text(f"{text}\r\n\x1a".encode(encoding)) == f"{text}\r\n"


@pytest.mark.parametrize(
    ("name", "encoding"), [("Чай зелёный", "cp1251"), ("Ελληνικός καφές", "cp1253"), ("緑茶のセット", "cp932")]
)
def test_a_few_names_among_many_urls_decide_the_encoding(name, encoding):
    urls = "".join(f"https://example.com/item/{number},Tea\n" for number in range(10_000))
    text = f"{urls}https://example.com/,{name}\n" * 2
    assert decode_text(text.encode(encoding)) == text
