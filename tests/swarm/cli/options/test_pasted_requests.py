"""Headers and cookies that are copied from a browser are sent as the browser sends them."""

import json

import pytest

from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.own_request import RequestBuilder
from swarm.cli.options.requests import RequestArguments
from swarm.errors import ConfigurationError

URL = "https://shop.example/"


def build(*, headers=(), cookies=()):
    options = RequestArguments(tuple(headers), tuple(cookies)).for_urls(lambda: [URL])
    return RequestBuilder(options, URL, Cookies()).build(URL, {})


def write(directory, text):
    (directory / "file").write_text(text)
    return f"@{directory / 'file'}"


@pytest.mark.parametrize(
    "header",
    [
        "session=abc; pref=mycookie:1",
        "session=abc; seen=Mon Jan 04 2027",
        'session=abc; state={"i_l": 0}; cart[1]=2',
        "session=abc; flag",
        "session=abc; city=Łódź",
        "; ".join(f"c{number}=1" for number in range(60)),
    ],
)
def test_a_cookie_header_is_sent_unchanged(header):
    for request in (
        build(cookies=[header]),
        build(cookies=[f"Cookie: {header}"]),
        build(headers=[f"cookie: {header}"]),
    ):
        assert "; ".join(request.cookies).encode("latin-1") == header.encode()


def test_the_first_cookie_of_a_name_is_used(capsys):
    assert build(cookies=["session=new; session=old"]).cookies == ("session=new",)
    assert "the first of the values for 'session'" in capsys.readouterr().err


def test_the_first_cookie_without_a_name_is_used(capsys):
    assert build(cookies=["a=1; flag; flag2"]).cookies == ("a=1", "flag")
    assert "the first of the values without a name" in capsys.readouterr().err


def test_a_file_of_headers_may_have_repeats_and_comments(tmp_path):
    lines = "Cookie: session=abc\nCookie: region=north\n#Authorization: Bearer old\n# note\nX-Tag: a\nx-tag: b\n"

    request = build(headers=[write(tmp_path, lines)])

    assert request.cookies == ("session=abc", "region=north")
    assert request.headers == {"X-Tag": "a, b"}


@pytest.mark.parametrize("wrap", [lambda cookies: cookies, lambda cookies: {"cookies": cookies, "origins": []}])
def test_a_json_export_is_read(tmp_path, wrap):
    cookies = [
        {"domain": ".shop.example", "name": "session", "value": "abc", "secure": True, "sameSite": None},
        {"domain": "shop.example", "name": "state", "value": '{"i_l": 0}', "expires": -1},
        {"domain": "shop.example", "name": "expired", "value": "1", "expirationDate": 1000.5},
        {"domain": "bank.example", "name": "other", "value": "1"},
    ]

    request = build(cookies=[write(tmp_path, json.dumps(wrap(cookies), indent=2))])

    assert request.cookies == ("session=abc", 'state={"i_l": 0}')


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"headers": ["Authorization: s3cret", "authorization: other"]}, "Authorization has two values"),
        ({"cookies": ["s3cret"]}, "expected a name and a value"),
        ({"cookies": ["a=1; seen=s3cret\r\nHost: b"]}, "the cookie 'seen' contains invalid characters"),
        ({"cookies": ['{"session": "s3cret"}']}, "cannot read the JSON as a list of cookies"),
    ],
)
def test_an_error_names_the_cause_without_the_value(arguments, message):
    with pytest.raises(ConfigurationError, match=message) as raised:
        build(**arguments)

    assert "s3cret" not in str(raised.value)
