"""The text of PDF files, read by PDFium.

A PDF is presented to fields as an HTML document with only a title and the text, so the usual filters, spot checks and
duplicate detection apply to it. PDFium is native code that reads untrusted files: call it in the parser process only.
"""

from __future__ import annotations

import importlib.util
import re
import unicodedata
from collections.abc import Iterable
from html import escape
from typing import TYPE_CHECKING, Final

import attrs

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.fields import MARKDOWN, selector_of, source_of
from swarm.system.process.extras import install_hint

if TYPE_CHECKING:
    from pypdfium2 import PdfDocument, PdfPage

#: Failure reason: the ``pdf`` extra is not installed. Another worker may have it.
NO_PDF: Final = "no_pdf"
#: Selectors for the whole document.
_WHOLE_DOCUMENT: Final = re.compile(r"\s*(?://?)?(?:html|body|html/body)(?: ?::text)?\s*")
#: File servers use these for any download.
_GENERIC_TYPES: Final = frozenset({"application/octet-stream", "binary/octet-stream", "application/force-download"})
#: A scanned page may carry a little real text, such as a page number or a stamp.
_MAX_STAMP_CHARACTERS: Final = 80
#: The share of a page that the images of a scan cover.
_MIN_SCAN_COVERAGE: Final = 0.5
#: Above this share of unprintable characters, a page's fonts do not map to Unicode.
_MAX_UNPRINTABLE_SHARE: Final = 0.3
_MAX_LISTED_PAGES: Final = 10
#: PDFium joins a word that is hyphenated at the end of a line, and marks the place with one of these.
_LINE_END_HYPHEN: Final = re.compile("[\x02\ufffe](?=(.?))")
_UNPRINTABLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\ufffd-\uffff]")
#: Ligatures and Arabic presentation forms, which searches for ordinary letters would miss.
_PRESENTATION_FORMS: Final = re.compile("[\ufb00-\ufdff\ufe70-\ufefc]+")


@attrs.frozen(kw_only=True)
class PdfText:
    """The content of a PDF.

    Args:
        title: The title in its metadata, or "".
        text: The text, with a blank line between pages.
        warning: Which pages are missing from the text, or "".
    """

    title: str
    text: str
    warning: str

    @property
    def html(self) -> str:
        """The document that selectors are applied to."""
        title = f"<title>{escape(self.title)}</title>" if self.title else ""
        return f"<!doctype html>{title}<body>{escape(self.text, quote=False)}"


def wants_pdf(fields: Iterable[str], each: str | None = None) -> bool:
    """Return whether a field reads a document's whole text: ``markdown:``, or ``body`` with a filter."""
    return each is None and any(
        source_of(text) == MARKDOWN or (selector_of(text) != text and _WHOLE_DOCUMENT.fullmatch(selector_of(text)))
        for text in fields
    )


def is_pdf_type(content_type: str, url: str) -> bool:
    """Return whether a response is a PDF, judging by its Content-Type and URL."""
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type in _GENERIC_TYPES:
        return url.partition("?")[0].lower().endswith(".pdf")
    return media_type in ("application/pdf", "application/x-pdf")


def has_pdf() -> bool:
    """Return whether the ``pdf`` extra is installed."""
    return importlib.util.find_spec("pypdfium2") is not None


def describe_missing_extra() -> str:
    """Return the error message for a machine without the ``pdf`` extra."""
    return f"reading a PDF requires the pdf extra; install it with: {install_hint('pypdfium2')}"


def read_pdf(body: bytes) -> PdfText:
    """Extract the text of a PDF, in the order in which the file stores it.

    Raises:
        ExtractionError: With reason ``pdf_encrypted``, ``pdf_no_text``, ``pdf_invalid`` or ``no_pdf``.
    """
    if not has_pdf():
        raise ExtractionError(describe_missing_extra(), reason=NO_PDF)
    import pypdfium2 as pdfium

    try:
        with pdfium.PdfDocument(body) as document:
            title = _read_title(document)
            pages = [_read_page(page) for page in document]
    except pdfium.PdfiumError as exc:
        if exc.err_code in (pdfium.raw.FPDF_ERR_PASSWORD, pdfium.raw.FPDF_ERR_SECURITY):
            raise ExtractionError("the PDF is encrypted and needs a password", reason="pdf_encrypted") from exc
        raise ExtractionError("the PDF is damaged or incomplete", reason="pdf_invalid") from exc
    if not any(text for text, is_complete in pages if is_complete):
        raise ExtractionError("the PDF has no readable text; a scanned file needs OCR", reason="pdf_no_text")
    unread = [str(number) for number, (_, is_complete) in enumerate(pages, 1) if not is_complete]
    listed = ", ".join(unread[:_MAX_LISTED_PAGES]) + ", ..." * (len(unread) > _MAX_LISTED_PAGES)
    warning = f"little or no text on {len(unread)} of {len(pages)} PDF pages, which may be scanned: {listed}"
    text = "\n\n".join(text for text, _ in pages if text)
    return PdfText(title=title, text=text, warning=warning if unread else "")


def _read_title(document: PdfDocument) -> str:
    try:
        return _clean_text(document.get_metadata_value("Title"))
    except UnicodeDecodeError:  # for example, cut off within a surrogate pair
        return ""


def _read_page(page: PdfPage) -> tuple[str, bool]:
    """Return a page's text, and whether that appears to be all of it."""
    try:
        raw = page.get_textpage().get_text_range().replace("\r\n", "\n")
        text = _clean_text(raw)
        if len(_UNPRINTABLE.findall(raw)) > _MAX_UNPRINTABLE_SHARE * len(raw):
            return "", False
        return text, len(text) > _MAX_STAMP_CHARACTERS or not _is_scan(page, has_text=bool(text))
    finally:
        page.close()


def _is_scan(page: PdfPage, *, has_text: bool) -> bool:
    from pypdfium2.raw import FPDF_PAGEOBJ_IMAGE

    bounds = [image.get_bounds() for image in page.get_objects(filter=[FPDF_PAGEOBJ_IMAGE])]
    if not has_text:
        return bool(bounds)
    width, height = page.get_size()
    area = sum((right - left) * (top - bottom) for left, bottom, right, top in bounds)
    return bool(area >= _MIN_SCAN_COVERAGE * width * height)


def _clean_text(text: str) -> str:
    text = _LINE_END_HYPHEN.sub(lambda match: "" if match[1].islower() else "-", text)
    text = _PRESENTATION_FORMS.sub(lambda match: unicodedata.normalize("NFKC", match[0]), text)
    return "\n".join(line.rstrip() for line in _UNPRINTABLE.sub("", text).split("\n")).strip()
