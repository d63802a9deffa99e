"""The files of a worker's service, and the warning about the options of its last run."""

import json
import os
import plistlib
import subprocess

import pytest
from structlog.testing import capture_logs

from swarm.cli.worker.options import describe_options
from swarm.cli.worker.program import install_service, main, worker
from swarm.cli.worker.service import build_service, start_service
from swarm.errors import ConfigurationError
from swarm.system.process.services import Launchd, Systemd
from swarm.system.process.settings import load
from swarm.worker.last_run import OPTIONS_FILE, record_options
from swarm.worker.settings import WorkerSettings
from swarm.worker.status import STATUS_FILE

NAME = "a\"b\\c %h $HOME ; <é> '"


def parse(command, arguments, environment):
    given = command.make_context("swarm-worker", list(arguments)).params
    given = {name: value for name, value in given.items() if name not in ("link", "discover")}
    return load(WorkerSettings, given, environment), given


def build(*arguments, **environment):
    return build_service(*parse(install_service, arguments, environment), environment, (2, 6))


def test_service_gets_the_same_settings_and_no_secret_in_its_arguments(tmp_path):
    arguments = ["https://root.example/join#sesame.key", "--name", NAME, "--data", str(tmp_path), "--render"]
    arguments += ["--label=-x", "--label", "a,b", "--p2p", "off", "--rpc", "https://node.example/?key=hunter2"]
    environment = {"SWARM_DENY_HOST": "a.example, b.example", "SWARM_LABEL": "overridden", "SWARM_MAX_MEMORY": "1GB"}
    service = build(*arguments, **environment, SWARM_KEY="k", API_TOKEN="t", https_proxy="http://proxy.example")

    assert parse(worker, service.command[4:], service.environment)[0] == parse(worker, arguments, environment)[0]
    assert service.environment.keys() == {"SWARM_RPC", "https_proxy"}
    assert "hunter2" not in str(service.command)
    assert "sesame" not in str(service)


def test_service_keeps_the_variables_that_an_update_needs_for_its_downloads():
    variables = {"CURL_HOME": "/etc/own", "WGETRC": "/etc/own/wgetrc", "PIP_INDEX_URL": "https://index.example"}

    assert build(**variables).environment == variables


@pytest.mark.systemd
def test_systemd_reads_the_arguments_and_variables_unchanged(tmp_path, monkeypatch):
    directory = tmp_path / "100%h \\"
    directory.mkdir()
    monkeypatch.chdir(directory)
    unit = tmp_path / "swarm-worker.service"
    unit.write_bytes(Systemd("swarm-worker", {}).render(build("--name", NAME, "--grace", "1h", TZ=NAME)))
    command = ["systemd-analyze", "--user", "verify", "--man=no", "--recursive-errors=no", unit]
    environment = os.environ | {"XDG_RUNTIME_DIR": str(tmp_path), "LC_ALL": "C.UTF-8"}

    assert subprocess.run(command, env=environment, capture_output=True, check=True).stderr == b""
    dump = subprocess.check_output(
        command, env=environment | {"SYSTEMD_LOG_LEVEL": "debug"}, text=True, stderr=subprocess.DEVNULL
    )
    lines = [line.strip() for line in dump.splitlines()]
    assert {f"WorkingDirectory: {directory}", f"Environment: TZ={NAME}"} <= set(lines)
    assert {"TimeoutStartSec: infinity", "TimeoutStopSec: 1h 20s"} <= set(lines)
    assert r''' "--name=a\"b\\c %h \$HOME ; <é> '"''' in dump  # systemd quotes it for a shell


def test_launch_agent_has_the_arguments_and_variables():
    service = build("--name", NAME, TZ=NAME)
    agent = plistlib.loads(Launchd("swarm-worker").render(service))

    assert agent["ProgramArguments"][-1] == f"--name={NAME}"
    assert (agent["EnvironmentVariables"], agent["WorkingDirectory"]) == ({"TZ": NAME}, os.getcwd())


@pytest.mark.parametrize("text", ["a\nExecStartPre=/bin/false", os.fsdecode(b"\xff")], ids=["newline", "not_utf8"])
def test_text_that_a_service_file_cannot_hold_is_refused(text):
    with pytest.raises(ConfigurationError, match=r"--label=.* has a control character or is not valid UTF-8"):
        build("--label", text)
    with pytest.raises(ConfigurationError, match="the variable 'TZ' has a control character"):
        build(TZ=text)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["install-service", "http://127.0.0.1:9"], "ctl is not installed"),
        (["remove-service"], "no service is installed"),
        (["pause"], "no worker key found"),
    ],
)
def test_command_that_cannot_work_changes_nothing(tmp_path, monkeypatch, capsys, arguments, message):
    for name in ("PATH", "HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))

    assert main(arguments) == 2
    assert message in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_start_warns_once_about_the_options_that_it_lacks(tmp_path):
    def start(*arguments, **environment):
        with capture_logs() as logs:
            record_options(tmp_path, describe_options(*parse(worker, arguments, environment), environment))
        return [entry["options"] for entry in logs]

    (tmp_path / OPTIONS_FILE).write_bytes(b"\xff{")
    harmless = ["--p2p", "on", "--log-level", "debug", "--data", str(tmp_path)]
    first = ["--name", "my pc", "--processes", "2", "--rpc", "http://a/hunter2", "--tasks", os.fsdecode(b"\xff.py")]
    assert start(*harmless, *first, "--crawl", "off", SWARM_DENY_HOST="a.example,b.example") == []
    assert "hunter2" not in (tmp_path / OPTIONS_FILE).read_text()

    assert start("--crawl", "on", SWARM_PROCESSES="3") == [
        r"--rpc=… '--name=my pc' --deny-host=a.example --deny-host=b.example $'--tasks=\377.py'"
    ]
    assert start("--processes", "3") == []


@pytest.mark.parametrize(
    ("state", "error"),
    [("idle", None), ("paused", None), ("connecting", "did not reach the root"), (None, "did not start")],
)
def test_service_has_started_only_once_it_has_reached_the_root(tmp_path, state, error):
    class Agent(Launchd):
        def enable(self):
            if state is not None:
                (tmp_path / STATUS_FILE).write_text(json.dumps({"state": state}))

    (tmp_path / STATUS_FILE).write_text('{"state": "working"}')  # from a worker that was killed
    if error is None:
        start_service(Agent("swarm-worker"), tmp_path, timeout_s=0)
        return
    with pytest.raises(ConfigurationError, match=error) as failure:
        start_service(Agent("swarm-worker"), tmp_path, timeout_s=0)
    assert ("Local Network" in failure.value.hint) == (state == "connecting")
