"""The decoding of the text files that users save. A byte order mark decides, or else a detector."""

from __future__ import annotations

import codecs
from typing import Final

#: The WHATWG labels of the encodings that Firefox guesses. Rarer ones, such as KZ-1048, only add wrong guesses.
_GUESSED: Final = (
    *(f"windows-{page}" for page in (874, *range(1250, 1259))),
    *("ibm866", "koi8-u", "iso-8859-2", "iso-8859-5", "iso-8859-6", "iso-8859-7", "iso-8859-8"),
    *("big5", "euc-jp", "euc-kr", "gb18030", "iso-2022-jp", "shift_jis"),
)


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
        return guess_label(sample)
    return "utf-8"


def guess_label(sample: bytes) -> str:
    """Return the WHATWG label of the likeliest encoding for bytes that are not UTF-8."""
    import chardet
    import webencodings

    labels = {webencodings.lookup(label).codec_info.name: label for label in _GUESSED}
    name = chardet.detect(sample, include_encodings=labels, compat_names=False)["encoding"]
    return labels.get(codecs.lookup(name or "cp1252").name, "windows-1252")
