"""Tests for reading Kubo's credential."""

from pathlib import Path

import pytest

from rendezvous.store.kubo_login import read_authorization
from swarm.errors import ConfigurationError
from swarm.ipfs.kubo_rpc import rpc_url
from swarm.system.files.atomic import write_private


@pytest.mark.parametrize(
    ("body", "header"),
    [
        (b"tea", "Bearer tea"),
        (b"bearer:t:ea\n", "Bearer t:ea"),
        ("bearer:tea\r\n".encode("utf-8-sig"), "Bearer tea"),
        ("bearer:tea\r\n".encode("utf-16"), "Bearer tea"),
        (b"basic:root:tea", "Basic cm9vdDp0ZWE="),
        (b"basic:cm9vdDp0ZWE=", "Basic cm9vdDp0ZWE="),
    ],
)
def test_auth_secret_becomes_a_header(tmp_path: Path, body: bytes, header: str) -> None:
    write_private(tmp_path / "auth", body)
    (tmp_path / "link").symlink_to(tmp_path / "auth")
    assert read_authorization(tmp_path / "link") == header


@pytest.mark.parametrize("body", [b"", b"bearer:", b"root:hunter2", b"bearer:hunter2\nmore", b"hunter2\x01"])
def test_invalid_file_is_rejected_without_its_content(tmp_path: Path, body: bytes) -> None:
    write_private(tmp_path / "auth", body)
    with pytest.raises(ConfigurationError, match="--ipfs-auth-file") as caught:
        read_authorization(tmp_path / "auth")
    assert "hunter2" not in f"{caught.value} {caught.value.hint}"


@pytest.mark.parametrize(
    "address", ["http://a:hunter2@kubo:5001", "/dns/a:hunter2@kubo/tcp/1", "http://kubo?t=hunter2"]
)
def test_password_in_the_address_is_not_repeated(address: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        rpc_url(address)
    assert "hunter2" not in str(caught.value)
    assert "--ipfs-auth-file" in str(caught.value.hint)
