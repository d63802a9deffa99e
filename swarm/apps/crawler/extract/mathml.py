"""Conversion of MathML to TeX. Symbols stay Unicode characters, which KaTeX and MathJax accept."""

from __future__ import annotations

import re
from typing import Final

from selectolax.lexbor import LexborNode

#: Elements with a fixed number of children, each of which replaces its index.
_LAYOUTS: Final = {
    "mfrac": r"\frac{<0>}{<1>}",
    "mroot": r"\sqrt[<1>]{<0>}",
    "msub": "<0>_{<1>}",
    "msup": "<0>^{<1>}",
    "msubsup": "<0>_{<1>}^{<2>}",
    "munder": r"\underset{<1>}{<0>}",
    "mover": r"\overset{<1>}{<0>}",
    "munderover": r"\overset{<2>}{\underset{<1>}{<0>}}",
    "semantics": "<0>",
    "maction": "<0>",
}
_LIMITS: Final = {"munder": "msub", "mover": "msup", "munderover": "msubsup"}
_LARGE_OPERATORS: Final = frozenset("∑∏∐∫∬∭∮⋀⋁⋂⋃⨀⨁⨂")
_ACCENTS: Final = {
    **dict.fromkeys("^ˆ", "hat"),
    **dict.fromkeys("~˜", "tilde"),
    **dict.fromkeys("¯ˉ‾―", "overline"),
    **dict.fromkeys("→\u20d7", "vec"),
    "˙": "dot",
    "¨": "ddot",
}
#: Other elements whose children form one row, with the TeX before and after it.
_ROWS: Final = {"msqrt": (r"\sqrt{", "}"), "mphantom": (r"\phantom{", "}"), "mspace": (r"\ ", "")}
_ENCLOSURES: Final = {"radical": "sqrt", "top": "overline", "bottom": "underline", "box": "boxed"}
_FONTS: Final = {"bold": "mathbf", "double-struck": "mathbb", "script": "mathcal", "fraktur": "mathfrak"}
#: Invisible operators, such as "times", are dropped.
_CHARACTERS: Final = str.maketrans(
    {char: f"\\{char}" for char in "#$%&_{}"}
    | dict.fromkeys("\u2061\u2062\u2063\u2064\u200b", "")
    | {"\\": r"\backslash ", "^": r"\hat{}", "~": r"\sim ", "\N{MINUS SIGN}": "-"}
)
_ZERO: Final = re.compile(r"0(?:\.0*)?[a-z%]*")


def convert_mathml(element: LexborNode) -> str:
    """Return the TeX for an element of MathML.

    Raises:
        RecursionError: It is nested too deeply.
    """
    tag, attributes = element.tag or "", element.attributes
    if tag in ("mi", "mn", "mo", "ms", "mtext") or element.is_text_node:
        return _convert_token(element)
    children = [child for child in element.iter(include_text=True) if child.is_element_node or child.text().strip()]
    parts = [convert_mathml(child) for child in children]
    if tag in _LAYOUTS and parts:
        return _lay_out(element, children, parts)
    if tag == "mfenced":
        opening, closing = attributes.get("open", "(") or "", attributes.get("close", ")") or ""
        separator = (attributes.get("separators", ",") or "").strip()[:1]
        return opening.translate(_CHARACTERS) + separator.join(parts) + closing.translate(_CHARACTERS)
    return _join(element, children, parts)


def _convert_token(token: LexborNode) -> str:
    source = re.sub(r"\s+", " ", token.text())
    if token.tag in ("ms", "mtext"):
        return rf"\text{{{source.translate(_CHARACTERS)}}}"
    text = source.strip().translate(_CHARACTERS)
    if len(text) > 1 and text.isalpha():
        return rf"\operatorname{{{text}}}"
    font = _FONTS.get(token.attributes.get("mathvariant") or "") if token.is_element_node else None
    return rf"\{font}{{{text}}}" if font else text


def _lay_out(element: LexborNode, children: list[LexborNode], parts: list[str]) -> str:
    tag = element.tag or ""
    if tag == "mover" and (accent := _ACCENTS.get(children[-1].text().strip())):
        return rf"\{accent}{{{parts[0]}}}"
    if parts[0] in _LARGE_OPERATORS:
        tag = _LIMITS.get(tag, tag)
    layout = _LAYOUTS[tag]
    if tag == "mfrac" and _ZERO.fullmatch(element.attributes.get("linethickness") or ""):  # a binomial coefficient
        layout = r"{<0> \atop <1>}"
    if tag.startswith("msu") and len(parts[0]) != 1 and children[0].tag not in ("mi", "mn", "mo"):
        layout = layout.replace("<0>", "{<0>}")
    operands = dict(enumerate(parts))
    return re.sub(r"<(\d)>", lambda match: operands.get(int(match[1]), ""), layout)


def _join(element: LexborNode, children: list[LexborNode], parts: list[str]) -> str:
    match element.tag:
        case "mtable":
            return r"\begin{matrix}" + r" \\ ".join(parts) + r"\end{matrix}"
        case "mtr":
            return " & ".join(parts)
        case "mlabeledtr":  # the first cell is the equation's number
            return " & ".join(parts[1:] + parts[:1])
        case "mmultiscripts" if parts:
            tags = [child.tag for child in children] + ["mprescripts"]
            middle = tags.index("mprescripts")
            return f"{_join_scripts(parts[middle + 1 :])}{parts[0]}{_join_scripts(parts[1:middle])}"
        case "menclose":
            notation = element.attributes.get("notation") or ""
            command = "cancel" if "strike" in notation else _ENCLOSURES.get(notation, "boxed")
            return rf"\{command}{{{''.join(parts)}}}"
        case "apply" if parts:  # content markup names its operator with an empty element
            operator = parts[0] or rf"\operatorname{{{children[0].tag}}}"
            return f"{operator}({', '.join(parts[1:])})"
    before, after = _ROWS.get(element.tag or "", ("", ""))
    return before + "".join(parts) + after


def _join_scripts(parts: list[str]) -> str:
    return "".join(f"{{}}_{{{below}}}^{{{above}}}" for below, above in zip(parts[::2], parts[1::2], strict=False))
