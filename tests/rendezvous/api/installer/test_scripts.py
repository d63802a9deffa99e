"""The lines and their scripts in real shells, against a mock root whose Python is a stub."""

from __future__ import annotations

import gzip
import hashlib
import http.server
import io
import os
import random
import shutil
import subprocess
import tarfile
import threading
from collections.abc import Iterator

import pytest

from harness.one_line import NewMachine, new_machine, resolve_locks
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from rendezvous.api.installer.python import read_builds
from rendezvous.api.installer.scripts import render_script
from rendezvous.api.wheel import Wheel
from swarm.installer.line import Shell, format_line

pytestmark = [pytest.mark.curl, pytest.mark.slow]

WHEEL = Wheel(name="task_swarm-1-py3-none-any.whl", content=b"wheel", sha256=hashlib.sha256(b"wheel").hexdigest())
LINK = "http://root.example/it's $(x) `y` \u2019;/join#invite.key"
#: It stands in for ``swarm.installer.install``, and installs launchers that print their arguments.
STUB = b"""#!/bin/sh
[ "$1" = -P ] && shift 3
[ "$1" = after-install ] && printf '<%s>' "$@" && exit
[ "$2" = -c ] && exit
[ -e "$HOME/../fail" ] && exit 1
mkdir -p "$6/Scripts" && for name in swarm-worker swarm-worker.cmd Scripts/python.exe; do
  rm -f "$6/$name"; /bin/cp "$0" "$6/$name"
done
"""
SHELLS = [Shell.SH, pytest.param(Shell.POWERSHELL, marks=pytest.mark.powershell)]


def pack_python() -> bytes:
    buffer = io.BytesIO()
    files = {"bin/python3": STUB, "python.exe": STUB, "lib": random.Random(0).randbytes(300_000)}
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            member.mode = 0o755
            archive.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


class MockRoot(http.server.ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        python = pack_python()
        digests = dict.fromkeys(read_builds(), hashlib.sha256(python).hexdigest())
        self.scripts = {kind: render_script(kind, WHEEL, digests) for kind in Shell}
        self.files = {"wheel": WHEEL.content, "python": gzip.compress(python)}
        #: The file whose response is changed, and how.
        self.fault = ("", "")

    def format_line(self, kind: Shell) -> str:
        digest = hashlib.sha256(self.scripts[kind]).hexdigest()
        return format_line(kind, digest, f"http://127.0.0.1:{self.server_port}", LINK)


class Handler(http.server.BaseHTTPRequestHandler):
    server: MockRoot

    def do_GET(self) -> None:
        name = next((name for name in self.server.files if name in self.path), "script")
        body = self.server.files.get(name) or self.server.scripts[Shell(self.path.rpartition(".")[2])]
        fault = self.server.fault[1] if self.server.fault[0] == name else None
        if fault == "altered":
            body = gzip.compress(gzip.decompress(body) + b" ") if name == "python" else body + b"\necho altered"
        elif fault == "shortened":
            body = body[: len(body) // 2]
        self.send_response(404 if fault == "missing" else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if fault == "cut" else body)

    def log_message(self, *arguments: object) -> None:
        pass


@pytest.fixture
def root() -> Iterator[MockRoot]:
    with MockRoot() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def machine() -> Iterator[NewMachine]:
    with new_machine() as machine:
        yield machine


def build_command(machine: NewMachine, kind: Shell, line: str) -> list[str]:
    if kind is Shell.SH:
        return machine.build_command(line)
    for name, program in {"curl.exe": "curl", "tar.exe": "tar", "dirname": "dirname"}.items():
        machine.add_program(name, f'exec {shutil.which(program)} "$@"')
    pwsh = subprocess.check_output([PROJECT / "scripts/dev/powershell"], text=True).strip()
    variables = [f"LOCALAPPDATA={machine.home}/.local/share", f"HOME={machine.home.parent}/profile", "NO_COLOR=1"]
    variables += ["POWERSHELL_TELEMETRY_OPTOUT=1", "POWERSHELL_UPDATECHECK=Off"]
    variables += ["DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"]  # otherwise, it needs ICU
    (machine.home.parent / "profile").mkdir(exist_ok=True)
    line = f"try {{ {line} }} catch {{ Write-Host $_; exit 1 }}"  # its own report wraps the message
    return machine.build_command(line, program=(*variables, pwsh, "-NoProfile", "-Command"))


def run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TEST_TIMEOUT_S, check=False
    )


@pytest.mark.parametrize("kind", SHELLS)
def test_link_and_options_reach_the_worker_as_typed(root, machine, kind):
    options = "--max-memory 4GB --min-wage 0.0010 --payout 0x00aB --label a,b --name 'a \"b\" $c' --p2p=off"
    result = run(build_command(machine, kind, f"{root.format_line(kind)} {options}"))

    assert result.stdout.startswith(f"This installs a Task swarm worker from http://127.0.0.1:{root.server_port}\n")
    assert result.stdout.endswith(
        f"<after-install><{LINK}><--max-memory><4GB><--min-wage><0.0010><--payout><0x00aB><--label><a,b>"
        '<--name><a "b" $c><--p2p=off>'
    )
    assert list(machine.installation.glob("tmp")) == []


@pytest.mark.parametrize("kind", SHELLS)
@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (("script", "altered"), "the installer has changed, so nothing was run"),
        (("script", "shortened"), "the installer has changed, so nothing was run"),
        (("script", "cut"), "curl: (18)"),
        (("wheel", "altered"), "download of the worker was altered"),
        (("python", "altered"), "download of Python was altered"),
        (("python", "shortened"), "download of Python was altered"),
        (("python", "cut"), "download of Python failed"),
        (("python", "missing"), "root does not serve Python"),
    ],
    ids=lambda value: "-".join(value) if isinstance(value, tuple) else "",
)
def test_bad_download_installs_nothing(root, machine, kind, fault, message):
    root.fault = fault
    result = run(build_command(machine, kind, root.format_line(kind)))

    assert message in result.stdout
    assert result.returncode != 0
    assert ("This installs" in result.stdout) == (fault[0] != "script")
    assert not machine.installation.exists()
    assert machine.list_files() == []


@pytest.mark.parametrize("kind", SHELLS)
def test_failed_upgrade_changes_nothing(root, machine, kind):
    command = build_command(machine, kind, root.format_line(kind))
    assert run(command).returncode == 0
    files = machine.list_files()
    (machine.home.parent / "fail").touch()
    result = run(command)

    assert result.returncode != 0
    assert "The installed worker is unchanged." in result.stdout
    assert machine.list_files() == files


@pytest.mark.parametrize("kind", SHELLS)
def test_second_run_leaves_a_running_installation_alone(root, machine, kind):
    (machine.installation / "tmp").mkdir(parents=True)

    assert "nother installation is running" in run(build_command(machine, kind, root.format_line(kind))).stdout
    assert (machine.installation / "tmp").exists()


@pytest.mark.netns
@pytest.mark.parametrize(("size", "message"), [("100k", "cannot write to"), ("500k", "cannot unpack Python")])
def test_full_disk_is_reported_and_freed(root, machine, size, message):
    script = f'mount -t tmpfs -o size={size} none "$0" && "$@"; echo "code $?, files: $(find "$0" -type f)."'
    line = machine.build_command(root.format_line(Shell.SH))
    output = run(["unshare", "--mount", "sh", "-c", script, str(machine.home), *line]).stdout

    assert message in output
    assert output.endswith("free some disk space, and run the line again\nNothing was installed.\ncode 1, files: .\n")


@pytest.mark.parametrize(
    ("program", "output", "message"),
    [("uname", "Linux armv7l", "does not support Linux armv7l"), ("getconf", "glibc 2.17", "needs glibc 2.28")],
)
def test_unsupported_system_is_rejected_before_any_download(root, machine, program, output, message):
    machine.add_program(program, f"echo {output}")
    result = run(machine.build_command(root.format_line(Shell.SH)))

    assert message in result.stdout
    assert os.listdir(machine.home) == []


def test_line_works_with_the_tools_of_a_mac(root, machine):
    (machine.programs / "sha256sum").unlink()
    machine.add_program("shasum", f'[ "$*" = "-a 256" ] && exec {shutil.which("sha256sum")}')
    machine.add_program("uname", "echo Darwin arm64")

    assert run(machine.build_command(root.format_line(Shell.SH))).stdout.endswith(f"<after-install><{LINK}>")


@pytest.mark.parametrize(
    ("platform", "wheel"),
    [
        ("x86_64-pc-windows-msvc", "win_amd64"),
        ("aarch64-manylinux_2_28", "aarch64"),
        ("aarch64-apple-darwin", "macosx"),
    ],
)
def test_locks_need_no_compiler_on_other_platforms(platform, wheel):
    names = [file["url"].rpartition("/")[2] for file in resolve_locks(platform, "worker", "build", "uv")]

    assert any(name.startswith("libp2p-") for name in names)
    assert any(name.startswith("coincurve-") and wheel in name for name in names)
