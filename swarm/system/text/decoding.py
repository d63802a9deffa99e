"""The decoding of the text files that users save. A byte order mark decides, or else a detector."""

from __future__ import annotations

import codecs
import re
from typing import Final

_LATIN_LABELS: Final = {
    **{f"cp{page}": f"windows-{page}" for page in (1250, 1252, 1254, 1257, 1258)},
    "iso8859-2": "iso-8859-2",
}
#: The encodings that Firefox guesses, with their WHATWG labels. Rarer ones, such as KZ-1048, only add wrong guesses.
_LABELS: Final = {
    **_LATIN_LABELS,
    **{f"cp{page}": f"windows-{page}" for page in (874, 1251, 1253, 1255, 1256)},
    **{f"iso8859-{part}": f"iso-8859-{part}" for part in (5, 6, 7, 8)},
    "big5hkscs": "big5",
    "cp866": "ibm866",
    "cp932": "shift_jis",
    "cp949": "euc-kr",
    "euc_jis_2004": "euc-jp",
    "gb18030": "gb18030",
    "iso2022_jp_2": "iso-2022-jp",
    "koi8-u": "koi8-u",
}
#: A few paragraphs are as informative as the whole text.
_SAMPLE_BYTES: Final = 2_048
#: Non-ASCII bytes with the words between them, up to a tag or a line's end. No encoding reuses those bytes.
_NON_ASCII_TEXT: Final = re.compile(rb"(?:[\x80-\xff][^<>\n\x80-\xff]{0,32}){1,1024}")
#: Non-ASCII bytes that are at most one byte apart, as in a word of any script but Latin.
_CLUSTER: Final = re.compile(rb"[\x80-\xff](?:.?[\x80-\xff])*")
#: The ASCII context sampled before a non-ASCII byte, to include the start of its word.
_WORD_BYTES: Final = 16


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


def guess_label(data: bytes) -> str:
    """Return the WHATWG label of the likeliest encoding for bytes that are not UTF-8."""
    import chardet

    sample = _sample_non_ascii_text(data) or data  # ISO-2022-JP has only ASCII bytes
    labels = _LATIN_LABELS if _is_latin(sample) else _LABELS
    guess = chardet.detect(sample, max_bytes=_SAMPLE_BYTES, include_encodings=labels, compat_names=False)
    return _LABELS.get(guess["encoding"] or "", "windows-1252")


def _is_latin(sample: bytes) -> bool:
    """Return whether most non-ASCII bytes stand alone. The detector would read "è disponibile" as "и disponibile"."""
    sizes = [len(cluster) for cluster in _CLUSTER.findall(sample)]
    return 2 * sizes.count(1) > sum(sizes)


def _sample_non_ascii_text(data: bytes) -> bytes:
    """Leave out long ASCII text, such as a thousand URLs around one Russian name, which misleads the detector."""
    sample, end = b"", 0
    for match in _NON_ASCII_TEXT.finditer(data):
        sample += data[max(end, match.start() - _WORD_BYTES) : match.end()]
        end = match.end()
        if len(sample) > _SAMPLE_BYTES:
            break
    return sample
