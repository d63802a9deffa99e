"""Choosing the form for each step of a login, and building its request."""

from __future__ import annotations

import re
import secrets
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlencode

import attrs

from swarm.apps.crawler.extract.forms import BUTTONS, Control, Form
from swarm.apps.crawler.web.encodings import python_name
from swarm.errors import MalformedInput
from swarm.system.net.urls import canonical, join_url

_MULTIPART: Final = "multipart/form-data"
#: Each unknown label costs an attempt to import its codec.
_MAX_CHARSETS: Final = 8
_NEWLINE: Final = re.compile(r"\r\n?|\n")
_ESCAPES_IN_NAME: Final = str.maketrans({'"': "%22", "\r": "%0D", "\n": "%0A"})
#: Other forms that ask for a name or an email address. Submitting one could send mail.
_OTHER_PURPOSE: Final = re.compile(r"newsletter|subscri|search|reset|forgot|recover|magic|regist|sign.?up", re.I)


@attrs.frozen(kw_only=True, repr=False)
class Submission:
    """The request that submits a form."""

    url: str
    is_post: bool
    body: bytes = b""
    content_type: str = ""


def find_password_form(forms: Sequence[Form], fields: Mapping[str, str], sent: Mapping[str, str]) -> Form | None:
    """Return the form that asks for the password, or None if no form has a password field.

    Args:
        forms: The page's forms.
        fields: The values to fill in.
        sent: Those of them that an earlier page took. The form need not have them.

    Raises:
        MalformedInput: The form lacks a field, or ``fields`` lacks its password. The message lists the field names.
    """
    needed = fields.keys() - sent
    # A sign-up form on the same page has more password fields, or more fields.
    form = min(
        (form for form in forms if "password" in form.kinds.values()),
        key=lambda form: (len(needed - form.kinds.keys()), [*form.kinds.values()].count("password"), len(form.kinds)),
        default=None,
    )
    if form is None:
        return None
    if unknown := needed - form.kinds.keys():
        raise MalformedInput(f"the form has no field {min(unknown)!r}; its fields are {_list_inputs(form)}")
    if not any(form.kinds.get(name) == "password" for name in fields):
        raise MalformedInput(f"no password was given; the form's fields are {_list_inputs(form)}")
    return form


def find_name_form(forms: Sequence[Form], fields: Mapping[str, str]) -> Form:
    """Return the first form of a login that asks for the password on a later page.

    Raises:
        MalformedInput: No form takes some of the fields and leaves others.
    """
    candidates = [form for form in forms if form.inputs and not _has_other_purpose(form)]
    for form in candidates:
        if any(control.name in fields for control in form.inputs) and not fields.keys() <= form.kinds.keys():
            return form
    problem = "the page has no form with a password field"
    if candidates:
        problem += f", and its first form has the fields {_list_inputs(candidates[0])}"
    raise MalformedInput(f"{problem}; if a script builds the login form, use --cookie")


def _has_other_purpose(form: Form) -> bool:
    button = _choose_button(form, {})
    purpose = " ".join([form.settings["action"].partition("?")[0], *(button.values if button else ())])
    return bool(_OTHER_PURPOSE.search(purpose) or re.search("newsletter|subscribe", form.text, re.IGNORECASE))


def _list_inputs(form: Form) -> str:
    return ", ".join(dict.fromkeys(control.name for control in form.inputs if control.name))[:200]


def build_submission(form: Form, fields: Mapping[str, str], *, url: str, base_url: str, encoding: str) -> Submission:
    """Build the request that a browser sends when its user fills in the fields and presses Enter.

    Args:
        form: The form.
        fields: The values to fill in. Those that the form lacks are left out. A button's name selects that button.
        url: The page's URL.
        base_url: The URL that its links are relative to.
        encoding: The page's encoding.

    Raises:
        MalformedInput: The form's target is not a valid HTTP URL.
    """
    button = _choose_button(form, fields)
    settings = form.settings | (button.overrides if button else {})
    encoding = _choose_encoding(settings["accept-charset"], encoding)
    entries = [
        (_NEWLINE.sub("\r\n", name), _NEWLINE.sub("\r\n", value))
        for name, value in _list_entries(form, fields, button, encoding)
    ]
    action = canonical(join_url(base_url, settings["action"])) if settings["action"].strip() else url
    query = urlencode(entries, encoding=encoding, errors="xmlcharrefreplace")
    if settings["method"].lower() != "post":
        return Submission(url=canonical(f"{action.partition('?')[0]}?{query}"), is_post=False)
    content_type = settings["enctype"].lower()
    if content_type == _MULTIPART:
        boundary = secrets.token_hex(16)
        body, content_type = _encode_parts(entries, form, boundary), f"{_MULTIPART}; boundary={boundary}"
    elif content_type == "text/plain":
        body = "".join(f"{name}={value}\r\n" for name, value in entries)
    else:
        body, content_type = query, "application/x-www-form-urlencoded"
    return Submission(
        url=action, is_post=True, body=body.encode(encoding, "xmlcharrefreplace"), content_type=content_type
    )


def _choose_button(form: Form, fields: Mapping[str, str]) -> Control | None:
    """Return the button that the fields name, or else the first. A script may enable one that is disabled."""
    return min(
        (control for control in form.controls if control.kind in BUTTONS),
        key=lambda one: (one.name not in fields, (fields.get(one.name),) != one.values, one.is_disabled),
        default=None,
    )


def _choose_encoding(accepted: str, default: str) -> str:
    labels = accepted.replace(",", " ").split()[:_MAX_CHARSETS]
    name = next(filter(None, map(python_name, labels)), default)
    return "utf-8" if name.startswith("utf") else name


def _name_encoding(codec: str) -> str:
    """Return the Encoding Standard's name for a Python codec."""
    import webencodings

    name = next((name for name in webencodings.LABELS.values() if python_name(name) == codec), codec)
    if name.startswith(("windows", "mac", "x-")):
        return name
    return {"shift_jis": "Shift_JIS", "big5": "Big5"}.get(name, name.upper())


def _list_entries(
    form: Form, fields: Mapping[str, str], button: Control | None, encoding: str
) -> list[tuple[str, str]]:
    entries, filled = [], set()
    for control in form.controls:
        name = control.name
        if control is not button and (control.is_disabled or control.kind in BUTTONS):
            continue
        if control.kind == "image":
            entries += [(f"{name}.{axis}" if name else axis, "0") for axis in "xy"]
        elif name in fields:
            entries += [] if name in filled else [(name, fields[name])]
            filled.add(name)
        elif control.kind == "hidden" and name.lower() == "_charset_":
            entries.append((name, _name_encoding(encoding)))
        elif name:
            entries += [(name, value) for value in control.values]
    return entries


def _encode_parts(entries: Sequence[tuple[str, str]], form: Form, boundary: str) -> str:
    parts, kinds = [], form.kinds
    for name, value in entries:
        head = f'Content-Disposition: form-data; name="{name.translate(_ESCAPES_IN_NAME)}"'
        if kinds.get(name) == "file":
            head += '; filename=""\r\nContent-Type: application/octet-stream'
        parts.append(f"--{boundary}\r\n{head}\r\n\r\n{value}\r\n")
    return "".join(parts) + f"--{boundary}--\r\n"
