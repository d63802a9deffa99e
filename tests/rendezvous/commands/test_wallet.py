"""Tests of ``swarm-root wallet``, deposits and allowances."""

from __future__ import annotations

import json
import re
import secrets
import signal
from pathlib import Path

import pytest
from eth_account import Account

from rendezvous.chain.keys import open_signer
from rendezvous.chain.keystore import keystore_address, parse_key, unlock
from rendezvous.cli import run
from swarm.errors import ConfigurationError

pytestmark = pytest.mark.xdist_group("wallet")

PASSPHRASE = "correct horse battery staple"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Create the data directory of a root that has never run."""
    assert run(["init", "--data", str(tmp_path / "root")]) == 0
    return tmp_path / "root"


@pytest.fixture
def passphrase_file(tmp_path: Path) -> Path:
    path = tmp_path / "passphrase"
    path.write_text(PASSPHRASE + "\n")
    path.chmod(0o600)
    return path


@pytest.fixture(scope="module")
def wallet(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, bytes]:
    """Create a keystore with a cheap key derivation. The tests of ``new`` and ``import`` use the real one."""
    path, key = tmp_path_factory.mktemp("wallet") / "wallet.json", secrets.token_bytes(32)
    path.write_text(json.dumps(Account.encrypt(key, PASSPHRASE, iterations=2)))
    path.chmod(0o600)
    return path, key


@pytest.mark.slow
def test_new_wallet_is_encrypted_and_private(
    tmp_path: Path, passphrase_file: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    data = tmp_path / "does" / "not" / "exist"
    monkeypatch.setenv("SWARM_ROOT_PASSPHRASE_FILE", str(passphrase_file))
    assert run(["wallet", "new", "--data", str(data)]) == 0
    captured = capsys.readouterr()

    path = data / "wallet.json"
    signer = open_signer(path, passphrase_file)
    key = unlock(path, PASSPHRASE)
    assert captured.out.strip() == signer.address == keystore_address(path)
    assert path.stat().st_mode & 0o777 == 0o600
    for secret in (key.hex(), PASSPHRASE):
        assert secret not in path.read_text() + captured.out + captured.err + repr(signer) + str(signer.__dict__)
    assert json.loads(path.read_text())["version"] == 3


@pytest.mark.slow
def test_show_needs_no_passphrase(data: Path, wallet: tuple[Path, bytes], capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert run(["wallet", "show", "--data", str(data), "--chain-key", str(wallet[0])]) == 0
    assert Account.from_key(wallet[1]).address in capsys.readouterr().out


@pytest.mark.slow
def test_new_does_not_overwrite_existing_wallet(
    data: Path, wallet: tuple[Path, bytes], capsys: pytest.CaptureFixture[str]
) -> None:
    before = wallet[0].read_bytes()
    assert run(["wallet", "new", "--data", str(data), "--chain-key", str(wallet[0])]) == 2
    assert "already exists" in capsys.readouterr().err
    assert wallet[0].read_bytes() == before


@pytest.mark.slow
def test_import_stores_key_without_printing_it(
    data: Path, passphrase_file: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key, key_file = secrets.token_bytes(32), tmp_path / "key"
    key_file.write_text("0x" + key.hex() + "\n")
    key_file.chmod(0o600)
    options = ("--data", str(data), "--passphrase-file", str(passphrase_file))
    assert run(["wallet", "import", "--key-file", str(key_file), *options]) == 0
    captured = capsys.readouterr()
    assert captured.out.splitlines()[-1] == Account.from_key(key).address
    assert key.hex() not in captured.out + captured.err
    assert unlock(data / "wallet.json", PASSPHRASE) == key


@pytest.mark.parametrize("text", ["", "0x12", "zz" * 32, "00" * 32, "ff" * 32])
def test_invalid_key_is_rejected_without_being_printed(text: str) -> None:
    with pytest.raises(ConfigurationError) as excinfo:
        parse_key(text)
    assert not text or text not in str(excinfo.value) + (excinfo.value.hint or "")


@pytest.mark.slow
def test_wrong_passphrase_is_rejected_without_being_printed(wallet: tuple[Path, bytes], tmp_path: Path) -> None:
    wrong = tmp_path / "wrong"
    wrong.write_text("Tr0ub4dor&3\n")
    wrong.chmod(0o600)
    with pytest.raises(ConfigurationError, match="cannot unlock") as excinfo:
        open_signer(wallet[0], wrong)
    assert "Tr0ub4dor" not in repr(excinfo.value) + str(excinfo.value) + (excinfo.value.hint or "")
    assert excinfo.value.__cause__ is None


@pytest.mark.slow
def test_world_readable_passphrase_file_is_rejected(wallet: tuple[Path, bytes], passphrase_file: Path) -> None:
    passphrase_file.chmod(0o644)
    with pytest.raises(ConfigurationError, match="readable by others"):
        open_signer(wallet[0], passphrase_file)


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b'{"address": "0x12"}', b"\xff"])
def test_invalid_keystore_error_names_the_file(tmp_path: Path, body: bytes) -> None:
    path = tmp_path / "wallet.json"
    path.write_bytes(body)
    with pytest.raises(ConfigurationError, match=re.escape(str(path))):
        keystore_address(path)


def test_missing_wallet_error_suggests_wallet_new(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    contract = Account.from_key(bytes(31) + b"\1").address
    code = run(["run", "--data", str(data), "--rpc", "http://127.0.0.1:9", "--contract", contract])
    assert code == 2
    assert "swarm-root wallet new" in capsys.readouterr().err


def test_failed_start_restores_sigint_handler(data: Path) -> None:
    before = signal.getsignal(signal.SIGINT)

    assert run(["run", "--data", str(data), "--chain-key", "/nowhere"]) == 2
    assert signal.getsignal(signal.SIGINT) is before


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--rpc", "http://127.0.0.1:9"), "but no contract"),
        (("--chain-key", "/nowhere"), "no effect without --rpc"),
    ],
)
def test_incomplete_chain_settings_are_rejected(
    data: Path, options: tuple[str, ...], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["run", "--data", str(data), *options]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("amount", ["1", "0eth", "-1eth", "much"])
def test_deposit_rejects_invalid_amount(data: Path, amount: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["deposit", "--data", str(data), "--", amount]) == 2
    assert "error: " in capsys.readouterr().err


def test_allowance_can_be_set_raised_and_lowered(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def run_command(*arguments: str, code: int = 0) -> str:
        capsys.readouterr()
        assert run([*arguments, "--data", str(data)]) == code
        captured = capsys.readouterr()
        return captured.out + captured.err

    run_command("keys", "add", "requester", "alice", "--allowance", "0.5eth")
    assert "left 0.5eth" in run_command("keys", "allowance", "alice")
    assert "left 0.75eth" in run_command("keys", "allowance", "alice", "+0.25eth")
    assert "left 0.74eth" in run_command("keys", "allowance", "alice", "-0.01eth")
    run_command("keys", "add", "requester", "alice")  # a new key keeps the allowance
    assert "left 0.74eth" in run_command("keys", "allowance", "alice")
    assert "below zero" in run_command("keys", "allowance", "alice", "-1eth", code=2)
    assert "left 2eth" in run_command("keys", "allowance", "alice", "2eth")
    assert "limited to 3eth a day" in run_command("keys", "allowance", "alice", "--gas", "3eth")
    assert "Show or change" in run_command("keys", "allowance", "-h")
    assert "has no option --json" in run_command("keys", "allowance", "alice", "--json", code=2)
    assert "has no key" not in run_command("keys", "allowance", "alice")
    assert "alcie has no key" in run_command("keys", "allowance", "alcie", "--gas", "3eth")
    assert "do not need an allowance" in run_command("keys", "add", "operator", "bob", "--allowance", "1eth", code=2)
