"""Encoding detection and decoding."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.web.encodings import charset_of, decode

JAPANESE = "本日のニュース"
NEWS = {
    "cp1251": "Новости дня: цены на хлеб выросли",
    "koi8-u": "Новости дня: цены на хлеб выросли",
    "cp932": "本日のニュース。価格は上がりました",
    "euc_jp": "本日のニュース。価格は上がりました",
    "iso2022_jp": "本日のニュース。価格は上がりました",
    "gb18030": "今天的新闻：价格上涨了",
    "big5": "今天的新聞：價格上漲了",
    "cp949": "오늘의 뉴스: 가격이 올랐습니다",
    "cp1250": "Příliš žluťoučký kůň úpěl ďábelské ódy",
    "cp1252": "Zürich – déjà vu, naïve façade",
    "cp1253": "Σήμερα ανέβηκαν οι τιμές του ψωμιού",
    "cp874": "ข่าววันนี้ ราคาขนมปังขึ้น",
    "cp1255": "חדשות היום: מחירי הלחם עלו",
    "cp1256": "أخبار اليوم: ارتفعت أسعار الخبز",
}


@pytest.mark.parametrize(
    ("label", "encoding", "text"),
    [
        ("x-sjis", "cp932", JAPANESE),
        ("Shift_JIS", "cp932", "①髙﨑"),
        ("windows-31j", "cp932", JAPANESE),
        ("x-gbk", "gbk", "新闻"),
        ("gb2312", "gbk", "朱镕基"),
        ("GBK", "gb18030", "𠮷"),
        ("windows-874", "cp874", "ข่าว"),
        ("ks_c_5601-1987", "cp949", "똠방각하"),
        ("utf8", "utf-8", "Zürich"),
        ('"UTF-8"', "utf-8", "Zürich"),
        ("'utf-8'", "utf-8", "Zürich"),
        ("ISO-8859-1", "cp1252", "“Zürich” 5 €"),
        ("latin-1", "cp1252", "“Zürich”"),
        ("us-ascii", "cp1252", "Zürich"),
        ("cp949", "cp949", "똠방각하"),
        ("big5", "big5hkscs", "嘅咗"),
        ("hz-gb-2312", "hz", "新闻"),
    ],
)
def test_labels_follow_the_encoding_standard(label: str, encoding: str, text: str) -> None:
    charset = charset_of(f"text/html; Charset={label}")
    assert charset is not None
    assert decode(text.encode(encoding), charset) == text
    assert text.encode(encoding).decode(charset) == text  # custom executors may decode like this


@pytest.mark.parametrize(
    ("content_type", "charset"),
    [
        ("text/html;charset=koi8-r", "koi8-r"),
        ("text/html; charset = koi8-r ; x=y", "koi8-r"),
        ("text/html; charset=koi8-r; charset=utf-8", "koi8-r"),
        ("text/html; charset=koi8-r, text/html", "koi8-r"),
        ("text/html, text/html; charset=koi8-r", "koi8-r"),
        ("text/html; charset=utf-8, text/html; charset=koi8-r", "koi8-r"),
        ("text/html; charset=koi8-r, text/html; charset=nonsense", "koi8-r"),
        ("text/html; charset=base64", None),
        (f"text/html; charset={'x' * 60_000}", None),
        ("text/html; charset=koi8-r" + ", text/html; charset=x" * 3_000, None),
        ("text/html; charset=", None),
        ('text/html; charset=""', None),
        ("text/html; x-charset=koi8-r", None),
        ("text/html", None),
        ("", None),
    ],
)
def test_content_type_names_a_charset_or_none(content_type: str, charset: str | None) -> None:
    assert charset_of(content_type) == charset


PADDING = f"<!--{'x' * 5_000}-->"


@pytest.mark.parametrize(
    ("page", "encoding"),
    [
        ("<meta charset=windows-1251>{}", "cp1251"),
        ("<META CharSet = 'windows-1251'/>{}", "cp1251"),
        ('<meta content="text/html; charset=windows-1251" http-equiv="Content-Type">{}', "cp1251"),
        (PADDING + "<meta charset=windows-1251>{}", "cp1251"),
        ("<meta charset=nonsense><meta charset=windows-1251>{}", "cp1251"),
        ("<!-- <meta charset=utf-8> --><meta charset=windows-1251>{}", "cp1251"),
        ("<script>'<meta charset=utf-8>'</script><meta charset=windows-1251>{}", "cp1251"),
        ('<meta name=description content="of charset=utf-8"><meta charset=windows-1251>{}', "cp1251"),
        ('<meta content=15" name=width><meta charset=windows-1251>{}', "cp1251"),
        ("<meta charset=utf-16>{}", "utf-8"),
        ('<?xml version="1.0" encoding="windows-1251"?><html>{}', "cp1251"),
        ('<?xml version="1.0"?><feed>{}', "utf-16-le"),
        ("<html>{}", "utf-16-be"),
    ],
)
def test_declared_encoding_is_used(page: str, encoding: str) -> None:
    whole = page.format("Цена")
    assert decode(whole.encode(encoding), None) == whole


@pytest.mark.parametrize("opened", ["<!-- ", "<script>", "<title>", "<meta ", "<meta a='", '<meta a="'])
def test_unclosed_constructs_take_linear_time(opened: str) -> None:
    page = "<p charset>" + opened * 500_000  # a quadratic search would take hours
    assert decode(page.encode(), None) == page


@pytest.mark.parametrize("encoding", NEWS)
def test_undeclared_encoding_is_detected(encoding: str) -> None:
    whole = f"<html><head><title>News</title></head><body class=a>{'<p>' * 2_000}{NEWS[encoding]}</p>"
    assert decode(whole.encode(encoding), None) == whole


def test_encoding_precedence_matches_browsers() -> None:
    page = "<meta charset=windows-1251><p>Zürich"
    assert decode(page.encode("utf-8-sig"), "windows-1251") == page
    assert decode(page.encode(), "utf-8") == page
    assert decode(page.encode("utf-16"), "windows-1251") == page
    assert decode(page.encode("cp1252"), None) == page.replace("ü", "ь")


def test_utf_8_with_a_character_cut_in_two_is_still_utf_8() -> None:
    assert decode("<p>Größe: fünf Meter, größer als übermäßig öde Gänsefüße, äöüß".encode()[:-1], None).endswith("äöü�")


@pytest.mark.parametrize(
    ("body", "charset", "text"),
    [
        (b"\xad\xa1\xb4\xd1", "euc-jp", "①観"),
        (b"\xfc\xe2\xad\xfe", "euc-jp", "髙�"),
        (b"5 \x80", "gb2312", "5 €"),
        (b"a\x81b", "windows-1252", "a\x81b"),
        (b"a\xffb", "windows-874", "a�b"),
        (b"a\xff", "utf-8", "a�"),
        (b"\xa1", "euc-jp", "�"),
    ],
)
def test_characters_missing_from_python_codecs(body: bytes, charset: str, text: str) -> None:
    assert decode(body, charset) == text


@given(
    st.binary(max_size=300),
    st.sampled_from([None, "utf-8", "utf-16", "euc-jp", "gbk", "shift_jis", "x", "\x00", "idna"]),
)
def test_arbitrary_bytes_are_decoded(body: bytes, charset: str | None) -> None:
    assert len(decode(body, charset)) <= len(body)
    assert len(decode(b"<meta " + body, charset)) <= len(body) + 6
