"""HTML forms, read as the HTML Standard's "Form submission" section says, with scripting disabled."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from selectolax.lexbor import LexborNode

BUTTONS: Final = frozenset({"submit", "image"})
#: Marks a form's end tag. In ``<table><form><tr>``, the form owns the controls up to it but does not contain them.
_END_ATTRIBUTE: Final = "swarm-form-end"
_END_MARKER: Final = f"<input type=hidden {_END_ATTRIBUTE}>"
_END_TAG: Final = re.compile(r"(?=</form[\s>])", re.IGNORECASE)
_SETTINGS: Final = ("action", "method", "enctype")


class Control(msgspec.Struct, frozen=True, kw_only=True):
    """A form's field or submit button."""

    name: str
    #: The ``type`` of an input or button, or else the tag.
    kind: str
    #: What it submits by default.
    values: tuple[str, ...] = ()
    autocomplete: str = ""
    is_disabled: bool = False
    #: The form's settings that a button replaces, such as ``action`` for ``formaction``.
    overrides: dict[str, str] = {}


class Form(msgspec.Struct, kw_only=True):
    """A form and the controls that it owns, in tree order."""

    #: The values of ``action``, ``method``, ``enctype`` and ``accept-charset``.
    settings: dict[str, str]
    text: str = ""
    controls: list[Control] = []

    @property
    def kinds(self) -> dict[str, str]:
        """The kinds of the named controls that can be submitted."""
        return {control.name: control.kind for control in self.controls if control.name and not control.is_disabled}

    @property
    def inputs(self) -> list[Control]:
        """The controls that a user fills in."""
        return [one for one in self.controls if one.kind not in {"hidden", *BUTTONS} and not one.is_disabled]


def read_forms(html: str) -> list[Form]:
    """Return the forms of a page."""
    from selectolax.lexbor import LexborHTMLParser

    tree = LexborHTMLParser(_END_TAG.sub(_END_MARKER, html).encode("utf-8", "replace"))
    forms = {node.mem_id: _read_form(node) for node in tree.css("form")}
    by_id = {node.attributes["id"]: node.mem_id for node in reversed(tree.css("[id]"))}
    open_form = None
    for node in tree.css("form, input, button, select, textarea"):
        if node.tag == "form" or _END_ATTRIBUTE in node.attributes:
            open_form = node.mem_id if node.tag == "form" else None
            continue
        if "form" in node.attributes:
            owner = by_id.get(node.attributes["form"])
        else:
            owner = next((parent.mem_id for parent in _ancestors(node) if parent.tag == "form"), open_form)
        if owner in forms and (control := _read_control(node)):
            forms[owner].controls.append(control)
    for form in forms.values():
        _uncheck_radios(form.controls)
    return list(forms.values())


def _uncheck_radios(controls: list[Control]) -> None:
    """Keep only the last checked radio button of each group."""
    checked = {one.name: one for one in controls if one.kind == "radio" and one.values}
    for index, control in enumerate(controls):
        if control.kind == "radio" and control is not checked.get(control.name):
            controls[index] = msgspec.structs.replace(control, values=())


def _read_form(node: LexborNode) -> Form:
    settings = {name: node.attributes.get(name) or "" for name in (*_SETTINGS, "accept-charset")}
    return Form(settings=settings, text=" ".join(node.text(separator=" ").split())[:1_000])


def _read_control(node: LexborNode) -> Control | None:
    attributes = {name: (value or "").replace(_END_MARKER, "") for name, value in node.attributes.items()}
    kind = attributes.get("type", "").lower() or "text"
    if node.tag == "button":
        kind = _read_button_type(kind, attributes)
    elif node.tag != "input":
        kind = node.tag or ""
    if kind in ("button", "reset") or any(parent.tag == "datalist" for parent in _ancestors(node)):
        return None
    return Control(
        name=attributes.get("name", ""),
        kind=kind,
        values=tuple(_read_values(node, kind, attributes)),
        autocomplete=attributes.get("autocomplete", "").lower(),
        is_disabled=_is_disabled(node),
        overrides={name: attributes[f"form{name}"] for name in _SETTINGS if f"form{name}" in attributes},
    )


def _read_values(node: LexborNode, kind: str, attributes: dict[str, str]) -> list[str]:
    if kind in ("checkbox", "radio"):
        return [attributes.get("value", "on")] if "checked" in attributes else []
    if kind == "select":
        return _read_selection(node)
    if kind == "textarea":
        return [node.text().replace(_END_MARKER, "")]
    default = "Submit" if node.tag == "input" and kind == "submit" else ""
    return [attributes.get("value", default)]


def _read_button_type(declared: str, attributes: dict[str, str]) -> str:
    if declared in ("submit", "button", "reset"):
        return declared
    return "button" if "command" in attributes or "commandfor" in attributes else "submit"


def _read_selection(select: LexborNode) -> list[str]:
    options = select.css("option")
    chosen = [option for option in options if "selected" in option.attributes]
    if "multiple" not in select.attributes:
        chosen = chosen[-1:] or [option for option in options if not _is_disabled(option)][:1]
    return [
        option.attributes["value"] or "" if "value" in option.attributes else " ".join(option.text().split())
        for option in chosen
        if not _is_disabled(option)
    ]


def _is_disabled(node: LexborNode) -> bool:
    """Return whether a control is disabled, itself or by its group. A fieldset's first legend is exempt."""
    child = node
    for parent in _ancestors(node):
        if parent.tag in ("fieldset", "optgroup") and "disabled" in parent.attributes:
            legend = next((one for one in parent.iter() if one.tag == "legend"), None)
            if legend is None or legend.mem_id != child.mem_id:
                return True
        child = parent
    return "disabled" in node.attributes


def _ancestors(node: LexborNode) -> Iterator[LexborNode]:
    parent = node.parent
    while parent is not None and parent.is_element_node:
        yield parent
        parent = parent.parent
