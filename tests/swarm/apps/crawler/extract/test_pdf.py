"""The text of PDF files."""

import sys

import pytest

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.pdf import is_pdf_type, read_pdf, wants_pdf
from tests.pdf_files import SCAN, build_pdf, show


def test_lines_and_pages_are_kept_and_hyphenated_words_are_joined():
    pdf = read_pdf(build_pdf(show("Grüner Tee", "in a cup-", "board"), "", show("Anglo-", "Saxon"), title="Teas"))

    assert (pdf.title, pdf.text, pdf.warning) == ("Teas", "Grüner Tee\nin a cupboard\n\nAnglo-Saxon", "")


def test_text_is_kept_if_the_title_is_invalid():
    pdf = read_pdf(build_pdf(show("Tea"), title=r"\376\377\000H\000i\330\075"))

    assert (pdf.title, pdf.text) == ("", "Tea")


def test_scanned_pages_among_others_give_a_warning():
    pdf = read_pdf(build_pdf(show("Cover"), SCAN, f"{SCAN} {show('Page 3')}"))

    assert pdf.text == "Cover\n\nPage 3"
    assert pdf.warning == "little or no text on 2 of 3 PDF pages, which may be scanned: 2, 3"


def test_a_scan_with_recognised_text_is_read():
    pdf = read_pdf(build_pdf(f"{SCAN} {show(*['A line that was recognised'] * 4)}"))

    assert (pdf.text.count("recognised"), pdf.warning) == (4, "")


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (build_pdf(SCAN), "pdf_no_text"),
        (build_pdf(""), "pdf_no_text"),
        (build_pdf(show("Tea"), is_encrypted=True), "pdf_encrypted"),
        (build_pdf(show("Tea"))[:200], "pdf_invalid"),
    ],
    ids=["scanned", "blank", "encrypted", "truncated"],
)
def test_an_unreadable_file_has_a_reason(body, reason):
    with pytest.raises(ExtractionError) as error:
        read_pdf(body)

    assert error.value.reason == reason


def test_a_missing_extra_gives_the_install_command(monkeypatch):
    monkeypatch.setitem(sys.modules, "pypdfium2", None)

    with pytest.raises(ExtractionError, match=r"pip install .*pypdfium2") as error:
        read_pdf(build_pdf(show("Tea")))

    assert error.value.reason == "no_pdf"


def test_only_fields_for_the_whole_text_need_pdfs():
    for field in ("markdown:", "markdown: regex:Tea", "body text:", "body::text regex:Tea", "//body text:"):
        assert wants_pdf(["h1::text", field])
        assert not wants_pdf([field], each="li")
    assert not wants_pdf(["h1 text:", "body", "body p text:", "body::attr(class) regex:a", "links:"])


def test_a_generic_content_type_is_a_pdf_only_by_its_url():
    assert is_pdf_type("Application/PDF; qs=1", "https://shop.example/get")
    assert is_pdf_type("application/octet-stream", "https://shop.example/a.PDF?v=2")
    assert not is_pdf_type("application/octet-stream", "https://shop.example/a.zip")
    assert not is_pdf_type("text/html", "https://shop.example/wiki/File:a.pdf")
