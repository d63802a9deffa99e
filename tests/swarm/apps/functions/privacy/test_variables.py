"""The choice of the variables that leave."""

import hashlib
import pickle
import sys
from types import SimpleNamespace

import pytest

from swarm.apps.functions.privacy.known import list_secrets, list_settings
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import Variables, list_words
from swarm.content.environment import Kind, stamp_variable
from swarm.errors import ConfigurationError

PRIVATE = {
    "DB_PW": "hunter2",
    "PIN": "4711",
    "DBPASS": "Summer2024",
    "OPENAI": "sk-q8Zr2LmX0vT5nB7kD3wY",
    "ALERTS": "https://chat.example/hooks/abc",
    "STORAGE": "AccountName=lab;AccountKey=q8Zr2LmX0vT5==",
    "APP_PHRASE": "correct-horse-battery-staple",
}
PLAIN = {
    "BATCH": "64",
    "RATE": "1e-3",
    "REGION": "eu-west-1",
    "MODEL": "gpt-4o-mini",
    "DEBUG": "True",
    "HOST": "db-1.c9akciq32.eu-west-1.rds.example.com:5432",
    "ENDPOINT": "http://localhost:9000",
    "DATA": "/srv/data/2024/run_17",
    "JAVA_OPTS": "-Xmx4g -Dfile.encoding=UTF8",
    "EMPTY": "",
    "AUTHOR": "Ana",
    "NUM_PASSES": "3",
    "AUTH_ENABLED": "true",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    (tmp_path / "app").mkdir()
    monkeypatch.chdir(tmp_path / "app")

    def load(values, *, file=".env", line="{}={}\n", encoding="utf-8", named=(), named_files=(), others=()):
        path = (tmp_path / "app" / file).resolve()
        path.parent.mkdir(exist_ok=True)
        path.write_text("# settings\n" + "".join(line.format(*item) for item in values.items()), encoding=encoding)
        values = values | dict(others)
        for name, value in values.items():
            monkeypatch.setenv(name, value)
        files = [str(path.with_name(name)) for name in named_files]
        return Variables(values, named, files, list_settings(), SecretCheck(named))

    return load


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"file": "../.env"},
        {"file": "prod.env", "line": "export {}='{}'  # a comment\r\n", "encoding": "utf-8-sig"},
        {"file": ".env.local", "line": '{} = "{}"\r\n', "encoding": "utf-16"},
    ],
)
def test_values_that_could_be_secret_stay_and_plain_settings_go(load, options):
    variables = load(PRIVATE | PLAIN, **options)
    assert (variables.withheld, variables.sent) == (PRIVATE.keys(), PLAIN)
    assert list_secrets()[PRIVATE["OPENAI"].encode()].startswith("OPENAI in ")


def test_a_file_is_found_where_the_command_line_names_it(load, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["main.py", "--settings=conf/secrets.toml"])
    assert load(PRIVATE, file="conf/secrets.toml", line='{} = "{}"\n').sent == {}


def test_a_copy_stays_and_the_programs_own_value_goes(load):
    others = {"COPY": f"key {PRIVATE['OPENAI']}", "RUN": "9f86d081884c7d659a2feaa0c55ad015"}
    assert load(PRIVATE, others=others).sent.keys() == {"RUN"}


def test_a_secret_goes_only_if_the_caller_names_it_and_another_value_if_the_code_does(load):
    values = PRIVATE | {"API_TOKEN": "planted-token-value", "GREETING": "Hello, world!"}
    variables = load(values, named=["STORAGE"], others={"HUB": "hf_" + "q8Zr2LmX0vT5nB7kD3wY9cF1hJ6sA4eG2pUo"})
    words = list_words("class Settings: db_pw: str; api_token: str; openai: str; hub: str; greeting: str")
    assert variables.add_words(words) == {"GREETING": "Hello, world!"}
    assert variables.sent.keys() == {"STORAGE", "GREETING"}


def test_a_short_secret_is_refused_as_a_field_of_a_settings_object(load):
    load({"DOOR_PIN": "48151623", "BATCH": "64"})
    settings = pickle.dumps(SimpleNamespace(door_pin=48151623, batch=64))
    with pytest.raises(ConfigurationError, match=r"the value of DOOR_PIN in \.env"):
        SecretCheck(()).check(settings, "settings")
    assert not SecretCheck(()).has_secret(pickle.dumps({"door_pin": None, "size": 48151623}))


def test_a_token_that_is_never_sent_voids_only_a_call_that_needs_it(load):
    variables = load({"API_TOKEN": "planted-token-value"})
    variables.add_words(list_words("api_token: str"))
    on_import = [(Kind.VARIABLE, "API_TOKEN="), (Kind.ALL_VARIABLES, "ctypes")]
    assert variables.find_missed(on_import, "ValueError: another cause") is None
    assert variables.find_missed(on_import, "KeyError: 'API_TOKEN'") == "API_TOKEN"
    assert variables.find_missed([(Kind.WITHHELD, "API_TOKEN=")]) == "API_TOKEN"
    assert variables.find_missed([(Kind.ALL_VARIABLES, "pydantic_settings")]) == "API_TOKEN"


def test_the_hashes_of_a_hidden_cache_are_no_secrets(load, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["main.py", ".index"])
    hashes = {f"F{number}": hashlib.sha256(bytes(number)).hexdigest() for number in range(300)}
    assert load(hashes, file=".index").withheld == set()


def test_the_values_of_a_file_that_is_sent_go(load):
    assert load(PRIVATE, named_files=[".env"]).sent == PRIVATE


def test_a_report_can_void_a_result_but_sends_nothing(load):
    variables = load(PRIVATE | PLAIN)
    assert variables.find_missed([(Kind.VARIABLE, stamp_variable("DB_PW", None))]) == "DB_PW"
    assert variables.find_missed([(Kind.VARIABLE, stamp_variable("DB_PW", "a default"))]) == "DB_PW"
    assert variables.find_missed([(Kind.VARIABLE, "APP_*")]) == "APP_PHRASE"
    harmless = [
        (Kind.VARIABLE, stamp_variable("DB_PW", "hunter2")),
        (Kind.VARIABLE, "OTHER="),
        (Kind.ALL_VARIABLES, ""),
    ]
    assert variables.find_missed(harmless) is None
    variables.add_words(list_words("env_prefix='app_'"))
    assert variables.find_missed(harmless) == "APP_PHRASE"
    assert variables.sent == PLAIN
