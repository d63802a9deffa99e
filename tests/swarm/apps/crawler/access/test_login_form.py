"""Finding and filling in login forms."""

from email import message_from_bytes
from urllib.parse import parse_qsl

import pytest

from swarm.apps.crawler.access.login_form import build_submission, find_name_form, find_password_form
from swarm.apps.crawler.extract.forms import read_forms
from swarm.errors import MalformedInput

URL = "https://shop.example/account/login?next=1"
FIELDS = {"user": "ada", "pw": "secret"}
INPUTS = "<input name=user><input name=pw type=password>"
PAGE = """
<![invalid]><![ if IE]><form action=/search><input name=q></form>
<form action=/join method=post><input name=user><input name=pw type=password><input name=again type=password></form>
<form action=/in method=POST>
  <input type=hidden name=token value="a&amp;b"><input name=user value=old><input name=pw type=PASSWORD>
  <input type=checkbox name=remember><input type=checkbox name=terms checked><input name=off disabled>
  <select name=realm><option value=a>A<option selected>b</select><textarea name=note>hi</textarea>
  <button name=do value=login>Log in</button><input type=submit name=cancel value=Cancel>
</form>
"""


def submit(page, fields=FIELDS, encoding="utf-8"):
    forms = read_forms(page)
    form = find_password_form(forms, fields, {}) or find_name_form(forms, fields)
    return build_submission(form, fields, url=URL, base_url="https://shop.example/base/", encoding=encoding)


def test_login_form_is_filled_in_as_a_browser_would():
    submission = submit(PAGE)
    assert (submission.url, submission.is_post) == ("https://shop.example/in", True)
    assert submission.body == b"token=a%26b&user=ada&pw=secret&terms=on&realm=b&note=hi&do=login"


@pytest.mark.parametrize(
    ("page", "entries"),
    [
        ("<form method=post>{}<input type=image name=go></form>", "go.x=0&go.y=0"),
        ("<form id=f method=post>{}</form><input type=hidden form=f name=t value=1><input name=outside>", "t=1"),
        ("<form method=post>{}<input form=other name=t value=1></form><form id=other></form>", ""),
        ("<form method=post>{}<input type=hidden name=t value='a&region=eu&copy=1'>", "t=a%26region%3Deu%26copy%3D1"),
        ("<form method=post>{}<template><input name=t></template><datalist><input name=d></datalist>", ""),
        ("<form method=post>{}<fieldset disabled><legend><input name=in></legend><input name=out>", "in="),
        ("<table><form method=post><tr><td>{}<td><input name=t value=1></tr></form></table><input name=q>", "t=1"),
        ("<form method=post>{}<select name=s multiple><option selected>a<option>b<option selected>c", "s=a&s=c"),
        ("<form method=post>{}<select name=s><option disabled>a<option> b  c </select>", "s=b+c"),
        ("<form method=post>{}<textarea name=t>\na\n</form></textarea>", "t=a%0D%0A%3C%2Fform%3E"),
        ("<form method=post>{}<input type=hidden name=_charset_><button type=button name=b>", "_charset_=UTF-8"),
        ("<form method=post>{}<!-- </form><input name=old> --><button name=b value=1 disabled>", "b=1"),
        ("<form method=post>{}<input type=submit name=go>", "go=Submit"),
        ("<form method=post>{}<input type=radio name=r value=1 checked><input type=radio name=r checked>", "r=on"),
        ("<form method=post>{}<button name=help commandfor=d></button><button name=b value=1>", "b=1"),
    ],
)
def test_entry_list_follows_the_html_standard(page, entries):
    assert submit(page.format(INPUTS)).body.decode() == f"user=ada&pw=secret&{entries}".rstrip("&")


@pytest.mark.parametrize(
    ("page", "url"),
    [
        ("<form method=post>{}", URL),
        ("<form method=post action=do>{}", "https://shop.example/base/do"),
        ("<form method=post action='/do?a=1&region=eu'>{}", "https://shop.example/do?a=1&region=eu"),
        ("<form action=/register>{}<button formaction=/session formmethod=post>", "https://shop.example/session"),
    ],
)
def test_target_is_that_of_the_form_or_its_button(page, url):
    submission = submit(page.format(INPUTS))
    assert (submission.url, submission.is_post) == (url, True)


def test_field_that_names_a_button_selects_it():
    buttons = "<button name=do value=join formaction=/join></button><button name=do value=in formaction=/in></button>"
    submission = submit(f"<form method=post>{INPUTS}{buttons}", FIELDS | {"do": "in"})
    assert (submission.url, submission.body) == ("https://shop.example/in", b"user=ada&pw=secret&do=in")


def test_multipart_form():
    submission = submit(f"<form method=post enctype=multipart/form-data>{INPUTS}", {"user": "ada", "pw": "sé cret"})
    message = message_from_bytes(f"Content-Type: {submission.content_type}\r\n\r\n".encode() + submission.body)
    parts = {
        part.get_param("name", header="content-disposition"): part.get_payload(decode=True)
        for part in message.get_payload()
    }
    assert parts == {"user": b"ada", "pw": "sé cret".encode()}


@pytest.mark.parametrize(("attribute", "encoding"), [("", "cp1252"), ("accept-charset='x-unknown utf-8'", "utf-8")])
def test_values_are_sent_in_the_encoding_that_the_form_expects(attribute, encoding):
    body = submit(f"<form method=post {attribute}>{INPUTS}", {"pw": "é"}, "cp1252").body
    assert dict(parse_qsl(body.decode(), encoding=encoding)) == {"pw": "é"}


@pytest.mark.parametrize(
    ("codec", "name"), [("cp1252", "windows-1252"), ("cp932", "Shift_JIS"), ("euc_jp", "EUC-JP"), ("koi8-r", "KOI8-R")]
)
def test_charset_field_has_the_standard_name(codec, name):
    body = submit(f"<form method=post>{INPUTS}<input type=hidden name=_charset_>", encoding=codec).body
    assert body.decode().endswith(f"_charset_={name}")


@pytest.mark.parametrize(
    ("page", "fields", "message"),
    [
        ("<div id=app></div>", {"pw": "secret"}, "no form with a password field"),
        ("<form action=/newsletter method=post><input name=user></form>", FIELDS, "if a script builds"),
        ("<form method=post><input name=email></form>", FIELDS, "its first form has the fields email"),
        (PAGE, {"email": "ada", "pw": "secret", "realm": "a"}, "no field 'email'; its fields are user, pw,"),
        (PAGE, {"user": "ada"}, "no password was given"),
    ],
)
def test_unusable_form_is_explained(page, fields, message):
    with pytest.raises(MalformedInput, match=message):
        submit(page, fields)
