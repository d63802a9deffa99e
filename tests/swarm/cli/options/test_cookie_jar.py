"""``--cookie @FILE`` with the cookie jars of curl, wget and browser extensions."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.cli.options.requests import RequestArguments
from swarm.errors import ConfigurationError

JAR = """\
# Netscape HTTP Cookie File
# https://curl.se/docs/http-cookies.html

#HttpOnly_www.shop.example\tFALSE\t/\tTRUE\t0\tsid\ts3cret=
.shop.example\tTRUE\t/account\tFALSE\t4102444800\tregion\teu
shop.example:8080\tFALSE\t/\tFALSE\t\tempty\t
shop.example\tFALSE\t/\tFALSE\t1000\told\t1
.othershop.example\tTRUE\t/\tFALSE\t0\tsid\tforeign
"""
COOKIES = {"sid": "s3cret=", "region": "eu", "empty": ""}


def cookies_for(url: str, jar: bytes, directory: Path) -> dict[str, str]:
    (directory / "jar").write_bytes(jar)
    return RequestArguments((), (f"@{directory / 'jar'}",), None, False).for_urls(lambda: [url]).cookies


@pytest.mark.parametrize(
    "jar",
    [
        JAR.encode(),
        JAR.encode("utf-8-sig"),
        JAR.replace("\n", "\r\n").encode("utf-16"),
        JAR.split("\n", 3)[3].encode(),
        JAR.replace("\t\t", "\t0\t").expandtabs().encode(),
    ],
    ids=["curl", "bom", "powershell", "no header", "spaces"],
)
def test_only_the_sites_current_cookies_are_used(
    jar: bytes, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cookies_for("https://shop.example/", jar, tmp_path) == COOKIES
    assert "using 3, skipped 1 expired, 1 for other sites" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("url", "names"), [("http://shop.example/", {"region", "empty"}), ("https://blog.shop.example/", {"region"})]
)
def test_secure_and_host_only_cookies_are_restricted(url: str, names: set[str], tmp_path: Path) -> None:
    assert cookies_for(url, JAR.encode(), tmp_path).keys() == names


def test_the_urls_path_decides_between_cookies_of_one_name(tmp_path: Path) -> None:
    jar = "".join(f"a.example\tFALSE\t{path}\tFALSE\t0\tsid\t{path}\n" for path in ("/m", "/admin", "/")).encode()
    assert cookies_for("https://a.example/m/orders", jar, tmp_path) == {"sid": "/m"}
    assert cookies_for("https://a.example/menu", jar, tmp_path) == {"sid": "/"}


def test_cookies_for_a_public_suffix_are_skipped(tmp_path: Path) -> None:
    jar = b".github.io\tTRUE\t/\tFALSE\t0\tforeign\t1\n.a.github.io\tTRUE\t/\tFALSE\t0\town\t2\n"
    assert cookies_for("https://docs.a.github.io/", jar, tmp_path) == {"own": "2"}


@pytest.mark.parametrize(
    ("jar", "message"),
    [
        (JAR, r"has no cookies for https://a.example/ \(skipped 5 for other sites\)"),
        ("a.example\tFALSE\t/\tFALSE\t0\tcity\ta;b", "the cookie 'city' contains invalid"),
        ("# Netscape HTTP Cookie File\n", "has no cookies"),
        (JAR + "a.example\tFALSE\ts3cret\n", "line 9 is not a valid cookie"),
    ],
)
def test_unusable_jars_are_rejected(jar: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match=message):
        cookies_for("https://a.example/", jar.encode(), tmp_path)
