"""The decoding of the text files that users save. A byte order mark decides, or else Firefox's detector."""

from __future__ import annotations

import codecs

from swarm.errors import ConfigurationError


class DetectorMissing(ConfigurationError):
    """This installation cannot guess encodings."""


def decode_text(data: bytes) -> str:
    """Return a file's text, without the Ctrl-Z that DOS programs append."""
    import webencodings

    is_marked = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # this needs no detector
    label = "utf-16" if is_marked else detect_encoding(data, is_complete=True)
    text: str = webencodings.decode(data, label)[0]
    return text.removesuffix("\x1a")


def detect_encoding(sample: bytes, *, is_complete: bool) -> str:
    """Return the WHATWG label for text without a byte order mark."""
    try:
        codecs.getincrementaldecoder("utf-8")().decode(sample, is_complete)
    except UnicodeDecodeError:
        return guess_label(sample, is_complete=is_complete)
    return "utf-8"


def guess_label(sample: bytes, *, is_complete: bool) -> str:
    """Return the WHATWG label that Firefox's detector guesses for bytes that are not UTF-8."""
    try:
        from chardetng_py import EncodingDetector
    except ImportError as exc:
        raise DetectorMissing(
            "detecting the encoding requires chardetng-py, which Python 3.14 lacks on Arm; reinstall with Python 3.13"
        ) from exc
    detector = EncodingDetector()
    detector.feed(sample, last=is_complete)
    return str(detector.guess(tld=None, allow_utf8=False)).replace("cp874", "windows-874")
