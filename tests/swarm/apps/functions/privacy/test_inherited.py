"""The inherited variables that hosts get."""

import base64
import random

import pytest

from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import Variables, list_inheritable, list_portable
from swarm.content.environment import Kind
from tests.invented_secrets import RANDOM, VARIABLES

SECRETS = VARIABLES | {
    "DB_PW": "sunflower",
    "DSN": "maria:sunflower@tcp(db)/lab",
    "ORACLE": "maria/sunflower@lab",
    "JAVA_OPTS": "-Xmx4g -Dhttp.proxyPassword=sunflower",
    "CLIENT_ARGS": "--user maria --password sunflower",
    "HEROKU": "abcd1234-ab12-4abc-8123-abcdef123456",
    "STORAGE": f"/{RANDOM}",
    "HOOK_PATH": f"/{RANDOM}",
    "PIPELINE": f"/usr/bin/sign|{RANDOM}",
    "CURL_OPTIONS": "-s -u maria:sunflower",
    "MYSQL_OPTIONS": "-umaria -psunflower",
    "RECOVERY_PHRASE": "apple tree house river moon star",
    "BASH_FUNC_query%%": "() { sqlplus maria/sunflower@lab; }",
    "LFTP_ARGS": "-u maria,Spring2026 ftp.example.org",
    "SQLCMD_ARGS": "-S db -U sa -P Harbour2026",
    "SMB_USER": "maria%Autumn2026",
    "GMAIL_APP": "qhzk wmvb trxp lnsd",
    "WALLET_WORDS": "apple tree house river moon star",
    "ROUTER": "x7#Kp!2$qL",
    "BASH_FUNC_deploy%%": f"() {{ curl -u {RANDOM}; }}",
}
SETTINGS = {
    "CFLAGS": f"-O2 -march=x86-64-v3 -fstack-protector-strong -I/usr/spack/zlib-{RANDOM.lower()}/include",
    "JAVA_TOOL_OPTIONS": "-Xmx4096m -XX:+UseG1GC -XX:MaxRAMPercentage=75.0 -Dfile.encoding=UTF-8",
    "XLA_FLAGS": "--xla_force_host_platform_device_count=8",
    "PKG_CONFIG_PATH": f"/usr/lib/pkgconfig:/absent/{RANDOM}/lib",
    "MODULEPATH": "/absent/modules",
    "DOCKER_OPTIONS": "--rm -u 1000:1000 -p 80:80",
    "MODEL": "meta-llama/Llama-3.1-8B-Instruct",
    "BACKBONE": "resnet50v2",
    "TRACKING_URI": "https://mlflow.example.org:5000/api/2.0",
    "DATABASE": "postgresql:///lab",
    "STARTED": "2026-03-01T12:30:00Z",
    "RATE": "0.30000000000000004",
    "EMAIL": "María López <maria@example.org>",
    "PARAMETERS": '{"depth": 3, "loss": "huber"}',
    "LOADEDMODULES": "GCCcore/12.3.0:OpenBLAS/0.3.23-GCC-12.3.0",
    "BASH_FUNC_module%%": '() { eval "$($LMOD_CMD bash "$@")"; }',
    "EMPTY": "",
    "LANG": "de_DE.UTF-8",
    "LC_TIME": "sr_RS.UTF-8@latin",
    "LANGUAGE": "sr:sr@latin",
}


@pytest.mark.parametrize("select", [list_inheritable, list_portable])
def test_settings_go_and_secrets_stay(select):
    assert select(SETTINGS | SECRETS) == SETTINGS


@pytest.mark.parametrize("select", [list_inheritable, list_portable])
def test_a_readable_secret_does_not_go_within_another_variable(select, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", "correct-horse-battery")
    assert select({"FLAGS": "-t correct-horse-battery"}) == {}


@pytest.mark.parametrize("encode", [base64.b16encode, base64.b32encode, base64.b64encode, base64.urlsafe_b64encode])
def test_encoded_keys_stay(encode):
    generator = random.Random(0)
    assert list_portable({f"V{number}": encode(generator.randbytes(24)).decode() for number in range(200)}) == {}


def test_a_macs_name_for_the_default_locale_is_translated():
    assert list_portable({"LC_CTYPE": "UTF-8", "LC_TERMINAL": "iTerm2"}) == {"LC_CTYPE": "C.UTF-8"}


def test_a_copy_of_the_environment_misses_a_doubtful_variable_only_if_the_program_names_it():
    variables = Variables({}, (), (), (), SecretCheck(()))
    variables.doubtful.update(["DIRENV_DIFF", "JDBC_URL"])
    copies = [(Kind.ALL_VARIABLES, "pydantic_settings"), (Kind.ALL_VARIABLES, "subprocess")]
    assert variables.find_missed(copies) is None

    variables.add_words(["JDBC_URL"])
    assert variables.find_missed(copies) == "JDBC_URL"
