"""The recognition of secrets in text and in pickles, and its silence about ordinary data."""

import argparse
import base64
import functools
import json
import pickle
import random

import pytest

from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.search import search_data
from swarm.errors import ConfigurationError

RANDOM = "q8Zr2LmX0vT5nB7kD3wY9cF1hJ6sA4eG2pUo"
HEADER = "-----BEGIN RSA " + "PRIVATE KEY-----\n"


@pytest.mark.parametrize(
    "value",
    [
        "postgresql://app:hunter22@db.example/app",
        "redis://:" + RANDOM + "@cache:6379",
        f"https://{RANDOM}@git.example/app.git",
        "AKIA" + "IOSFODNN7EXAMPLE",
        "ghp_" + RANDOM,
        "hf_" + RANDOM,
        "sk-proj-" + RANDOM,
        "srq_" + RANDOM + "abcdefg",
        "https://hooks.slack.com/services/T01/B02/" + RANDOM,
        f"AccountName=lab;AccountKey={RANDOM}==;EndpointSuffix=example",
        "Server=db;Uid=app;Pwd=hunter22;",
        f"https://api.example/rows?api_key={RANDOM}&page=2",
        {"Authorization": "Bearer " + RANDOM},
        {"password": "correcthorse"},
        {"password": "correct horse battery"},
        f"https://lab.blob.example/data?sv=2024&sig={RANDOM}%3D",
        f"https://maps.example/tiles?key={RANDOM}",
        {"Authorization": "Basic YW5hOmh1bnRlcjI="},
        {"Cookie": f"theme=dark; sessionid={RANDOM}"},
        {"_secret_value": "hunter22"},
        argparse.Namespace(batch=3, token=RANDOM),
        {"token": "0f8fad5b-d9cb-469f-a165-70867728950e"},
        {"api_token": "planted-token-7"},
        {"cookies": {"session": RANDOM}},
        *({name: RANDOM} for name in ("sid", "AWS_SESSION", "session_id", "primary_key", "request_token")),
        {"access_token": "a!B9$x" + RANDOM},
        functools.partial(print, api_key="planted7"),
    ],
)
def test_a_secret_is_found_in_a_pickle_and_in_text(value):
    noise = random.Random(1).randbytes(1000)
    for data in (pickle.dumps([noise, value, 1]), repr(value).encode()):
        (finding, *_) = search_data(data, {})
        assert not any(secret in finding for secret in (RANDOM, "hunter", "planted", "horse"))


@pytest.mark.parametrize(
    "line", ['SMTP_PASSWORD = "planted"', "password: hunter22\r\n", "secret_access_key = " + RANDOM]
)
def test_a_setting_is_found_by_its_name(line):
    assert any(search_data(line.encode(), {}))


def test_a_token_is_found_anywhere_in_a_large_pickle():
    rng = random.Random(1)
    for size_bytes in (131_072 - 40, 131_072, 700_000):
        assert list(search_data(pickle.dumps([rng.randbytes(size_bytes), "ghp_" + RANDOM]), {})) == ["an access token"]


@pytest.mark.parametrize(
    "text",
    [
        "rows.sort(key=lambda row: row.time)\nconnect(password=args.password)\npassword = getpass()",
        'URL = f"postgresql://{user}:{password}@{host}/db"\nOTHER = "mysql://%s:%s@db/app"',
        'api_key = "YOUR_API_KEY"\nsecret = "<secret>"\nPASSWORD = "${DB_PASSWORD}"',
        "git clone ssh://git@example.org/app; Bearer authentication and Bearer securities.",
        json.dumps([{"key": RANDOM, "token": "internationalisation", "pass": "failed", "sort_key": "timestamp"}]),
        json.dumps({"pad_token": "<|endoftext|>", "unk_token": "[UNKNOWN_WORD]", "nextPageToken": RANDOM}),
        json.dumps([{"token": "COVID-19-related"}, {"token": "state-of-the-art"}, {"eos_token": "<|end_of_turn_1|>"}]),
        json.dumps(dict.fromkeys(["cache_key", "session_id", "signature"], "9f86d081884c7d659a2feaa0c55ad015")),
        json.dumps({"primary_key": "0f8fad5b-d9cb-469f-a165-70867728950e", "NextContinuationToken": RANDOM}),
        'private_key: "PrivateKey"\nACCESS_KEY = "AWS_ACCESS_KEY_ID"\nprivateKey="server.pem"',
        ">sp|P1\nMAKIAGGLLVAAVLLAASLTTQASIAELKKAVEDGKLTAEQ\nASIALLGGVAAGLLAAQTTEELKRQ",
        "a risk-assessment-framework-for-2024-and-beyond, task-specific-models-of-the-year-2020",
    ],
)
def test_ordinary_text_has_no_secret(text):
    assert list(search_data(text.encode(), {})) == []


@pytest.mark.parametrize("encode", [base64.b64encode, base64.encodebytes, base64.urlsafe_b64encode])
def test_a_match_within_base64_is_no_secret_but_a_token_beside_it_is(encode):
    token = b"AIza" + RANDOM.encode()
    noise = random.Random(0).randbytes(570)
    assert not any(search_data(encode(noise + base64.b64decode(b"AAA/" + token) + noise), {}))
    assert any(search_data(b"\n".join([encode(noise).strip(), token, encode(noise)]), {}))


def test_a_list_of_names_has_no_secret():
    def connect(user, password, timeout): ...

    for value in (connect.__code__.co_varnames, ["user", "password", "created_at"], {"db_pw": argparse.Namespace}):
        assert list(search_data(pickle.dumps({"names": value}), {})) == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SORT_KEY", "timestamp"),
        ("S3_KEY", "raw/2024/sales.csv"),
        ("PAD_TOKEN", "<|endoftext|>"),
        ("SESSION", "baseline_b"),
    ],
)
def test_the_plain_value_of_an_ambiguous_variable_is_no_secret(monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    assert not SecretCheck(()).has_secret(pickle.dumps({value: 1}))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("DB_PASSWORD", "postgres"),
        ("API_TOKEN", "planted-token-value"),
        ("OPENAI_KEY", RANDOM),
        ("API_KEYS", f'["{RANDOM}"]'),
        ("DB_PASS", "k7{Qz!9}vR2#"),
        ("MYSQL_PWD", "Tigerlily"),
        ("DATABASE_URL", "postgres://app:hunter22@db.yourcause.example/app"),
    ],
)
def test_the_value_of_a_secret_variable_is_refused_unless_it_is_named(monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(ConfigurationError, match=f"secret variable {name}"):
        SecretCheck(()).check(pickle.dumps([value]), "a row")
    assert not SecretCheck([name]).has_secret(pickle.dumps([value]))


@pytest.mark.parametrize("value", ["sk-proj-" + RANDOM, "hunter2"])
def test_a_setting_with_a_secret_is_refused_unless_its_variable_is_named(monkeypatch, value):
    settings = pickle.dumps({"scale": 2, "api_key": value})
    with pytest.raises(ConfigurationError, match=r"the global SETTINGS has .*, so it was not sent") as error:
        SecretCheck(()).check(settings, "the global SETTINGS")
    assert "--env NAME" in error.value.hint

    monkeypatch.setenv("SERVICE", value)
    assert not SecretCheck(["SERVICE"]).has_secret(settings)
    assert SecretCheck(["SERVICE"]).has_secret(pickle.dumps({"api_key": value, "password": "correcthorse"}))


def test_a_key_of_the_swarm_is_refused():
    with pytest.raises(ConfigurationError, match="a key of the swarm"):
        SecretCheck(()).check(pickle.dumps(["srq_" + (RANDOM * 3)[:43]]), "a row")


def test_a_quoted_header_is_sent_and_a_key_is_refused():
    assert not SecretCheck(()).has_secret(pickle.dumps(f"Help!\n{HEADER}MIIEexample...\n"))
    for body in (
        RANDOM * 2,
        "Comment: Ana <ana@lab.example>\n" * 20 + RANDOM * 2,
        f"Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,0A1B\n\n{RANDOM * 2}",
    ):
        with pytest.raises(ConfigurationError, match="has a private key"):
            SecretCheck(()).check(pickle.dumps(HEADER + body), "a post")
