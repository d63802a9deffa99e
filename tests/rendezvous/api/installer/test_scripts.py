"""The lines and their scripts in real shells, against a mock root whose Python is a stub."""

from __future__ import annotations

import functools
import gzip
import hashlib
import http.server
import io
import os
import random
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import tarfile
import textwrap
import threading
from collections.abc import Iterator

import pytest

from harness.one_line import PROGRAMS, NewMachine, new_machine, resolve_locks
from harness.package_index import write_files
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT
from rendezvous.api.installer.python import read_builds
from rendezvous.api.installer.scripts import render_script
from rendezvous.api.tls import _TLS_1_2_CIPHERS
from rendezvous.api.wheel import Wheel
from swarm.installer.line import Shell, format_line
from swarm.protocol.root_certificate import issue_certificate, issue_download_certificate
from swarm.system.process import apparmor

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
DOWNLOADERS = ["curl", pytest.param("wget", marks=pytest.mark.wget), pytest.param("busybox", marks=pytest.mark.wget)]
STARTED = f"<after-install><{LINK}>"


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
        self.tls: ssl.SSLContext | None = None

    def get_request(self) -> tuple[socket.socket, object]:
        connection, address = super().get_request()
        if self.tls is not None:
            connection = self.tls.wrap_socket(connection, server_side=True)
        return connection, address

    def format_line(self, kind: Shell, url: str | None = None) -> str:
        digest = hashlib.sha256(self.scripts[kind]).hexdigest()
        return format_line(kind, digest, url or f"http://127.0.0.1:{self.server_port}", LINK)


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


@functools.cache
def find_powershell() -> str:
    return subprocess.check_output([PROJECT / "scripts/dev/powershell"], text=True).strip()


def build_command(machine: NewMachine, kind: Shell, line: str) -> list[str]:
    if kind is Shell.SH:
        return machine.build_command(line)
    for name, program in {"curl.exe": "curl", "tar.exe": "tar", "dirname": "dirname"}.items():
        machine.add_program(name, f'exec {shutil.which(program)} "$@"')
    variables = [f"LOCALAPPDATA={machine.home}/.local/share", f"HOME={machine.home.parent}/profile", "NO_COLOR=1"]
    variables += ["POWERSHELL_TELEMETRY_OPTOUT=1", "POWERSHELL_UPDATECHECK=Off"]
    variables += ["DOTNET_SYSTEM_GLOBALIZATION_INVARIANT=1"]  # otherwise, it needs ICU
    (machine.home.parent / "profile").mkdir(exist_ok=True)
    line = f"try {{ {line} }} catch {{ Write-Host $_; exit 1 }}"  # its own report wraps the message
    return machine.build_command(line, program=(*variables, find_powershell(), "-NoProfile", "-Command"))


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
        (("python", "missing"), "returned error: 404"),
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
    assert "No space left on device" in output or "Wrote only" in output
    assert output.endswith("free some disk space, and run the line again\nNothing was installed.\ncode 1, files: .\n")


@pytest.mark.parametrize(
    ("program", "output", "message"),
    [
        ("uname", "Linux armv7l", "does not support Linux armv7l"),
        ("getconf", "glibc 2.17", "needs glibc 2.28"),
        ("getconf", "32", "needs a 64-bit system"),
    ],
)
def test_unsupported_system_is_rejected_before_any_download(root, machine, program, output, message):
    machine.add_program(program, f"echo {output}")
    result = run(machine.build_command(root.format_line(Shell.SH)))

    assert message in result.stdout
    assert os.listdir(machine.home) == []


def choose_downloader(machine: NewMachine, name: str) -> None:
    """Leave only curl, only GNU Wget, or only BusyBox's shell and tools."""
    if name != "curl":
        machine.replace_curl_with_wget()
    if name == "busybox":
        for program in {*PROGRAMS, "wget"} - {"curl"}:
            machine.link_program(program, "busybox")


@pytest.fixture
def closed_url() -> Iterator[str]:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}"


@pytest.mark.parametrize("downloader", DOWNLOADERS)
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_each_downloader_installs_without_warnings(root, machine, tmp_path, downloader, scheme):
    choose_downloader(machine, downloader)
    if (downloader, scheme) == ("busybox", "https"):
        machine.link_program("openssl")  # BusyBox's own TLS lacks the root's ciphers
    if scheme == "https":
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        for certificate in (issue_download_certificate(password=b"p"), issue_certificate(bytes(32), password=b"p")):
            (tmp_path / "certificate").write_bytes(certificate)
            context.load_cert_chain(tmp_path / "certificate", password=b"p")
        context.set_ciphers(_TLS_1_2_CIPHERS)
        root.tls = context
    url = f"{scheme}://127.0.0.1:{root.server_port}"
    output = run(machine.build_command(root.format_line(Shell.SH, url))).stdout

    assert output.startswith(f"This installs a Task swarm worker from {url}\n")
    assert output.endswith(f"{machine.installation}\nDownloading the worker...\nDownloading Python...\n{STARTED}")


@pytest.mark.parametrize("downloader", DOWNLOADERS)
def test_failed_download_shows_the_real_error(root, machine, closed_url, downloader):
    choose_downloader(machine, downloader)
    result = run(machine.build_command(root.format_line(Shell.SH, closed_url)))
    assert re.search("Connection refused|Failed to connect", result.stdout)
    assert "has changed" not in result.stdout
    assert result.returncode != 0

    root.fault = ("python", "missing")
    output = run(machine.build_command(root.format_line(Shell.SH))).stdout
    assert re.search(r"error: the download of Python failed\n( {7}.*\n)? {7}.*404", output)


@pytest.mark.parametrize(
    ("kind", "downloader"),
    [
        (Shell.SH, "curl"),
        pytest.param(Shell.SH, "wget", marks=pytest.mark.wget),
        pytest.param(Shell.POWERSHELL, "curl", marks=pytest.mark.powershell),
    ],
)
def test_only_the_proxy_of_the_owners_settings_applies(root, machine, closed_url, kind, downloader):
    choose_downloader(machine, downloader)
    command = build_command(machine, kind, root.format_line(kind, closed_url))
    home = machine.home if kind is Shell.SH else machine.home.parent / "profile"
    proxy = f"http://127.0.0.1:{root.server_port}"
    curlrc = ['-w "\\ntotal: %{time_total}\\n"', "include", "remote-name-all", "output = elsewhere", f"proxy = {proxy}"]
    (home / ".curlrc").write_text("\n".join(curlrc))
    (home / ".wgetrc").write_text(f"save_headers = on\nspider = on\nlogfile = elsewhere\nhttp_proxy = {proxy}\n")

    assert run(command).stdout.endswith(STARTED)
    assert not (machine.home / "elsewhere").exists()


@pytest.mark.parametrize(
    ("kind", "downloader", "variable", "name"),
    [
        (Shell.SH, "curl", "", ".config/curlrc"),
        (Shell.SH, "curl", 'XDG_CONFIG_HOME="$PWD/own"', "own/curlrc"),
        (Shell.SH, "curl", 'CURL_HOME="$PWD/own"', "own/.curlrc"),
        pytest.param(Shell.SH, "wget", 'WGETRC="$PWD/own/rc"', "own/rc", marks=pytest.mark.wget),
        pytest.param(
            Shell.POWERSHELL, "curl", '$env:CURL_HOME = "$PWD/own";', "own/.curlrc", marks=pytest.mark.powershell
        ),
    ],
)
def test_proxy_is_found_in_each_place_for_settings(root, machine, closed_url, *, kind, downloader, variable, name):
    choose_downloader(machine, downloader)
    setting = "proxy" if downloader == "curl" else "http_proxy"
    write_files(machine.home, {name: f"{setting} = http://127.0.0.1:{root.server_port}"})
    if variable:  # it takes precedence over the usual file
        write_files(machine.home, {f".{downloader}rc": f"{setting} = {closed_url}"})

    line = f"{variable} {root.format_line(kind, closed_url)}"
    assert run(build_command(machine, kind, line)).stdout.endswith(STARTED)


def test_curl_need_not_write_files(root, machine):
    """The snap of curl may not write in hidden directories, even through an inherited descriptor."""
    check = 'case " $* " in *" -o "*) exit 23; esac; [ -p /dev/stdout ] || exit 23'
    machine.add_program("curl", f'{check}; exec {shutil.which("curl")} "$@"')

    assert run(machine.build_command(root.format_line(Shell.SH))).stdout.endswith(STARTED)


def test_missing_home_is_named(root, machine):
    line = root.format_line(Shell.SH)
    assert run(machine.build_command(f"unset HOME; {line}")).stdout.startswith("error: HOME is not set\n")
    assert run(machine.build_command(f'unset HOME; XDG_DATA_HOME="$PWD" {line}')).stdout.endswith(STARTED)


@pytest.mark.netns
def test_noexec_mount_is_named_before_any_download(root, machine):
    script = 'mount -t tmpfs -o noexec none "$0" && exec "$@"'
    line = machine.build_command(root.format_line(Shell.SH))
    output = run(["unshare", "--mount", "sh", "-c", script, str(machine.home), *line]).stdout

    assert "noexec\n       set XDG_DATA_HOME" in output
    assert "Downloading" not in output


def run_restricted(root: MockRoot, machine: NewMachine, restriction: str, options: str = "--accept-code") -> str:
    """Run the line in new namespaces, after a command that changes only those."""
    machine.link_program("unshare")
    line = machine.build_command(f"{root.format_line(Shell.SH)} {options}")
    return run(["unshare", "-Urm", "sh", "-c", f'{restriction} && exec "$@"', "sh", *line]).stdout


def imitate_setting(name: str, value: int) -> str:
    """Return a command that shows a kernel setting. With parts of /proc covered, no sandbox can mount its own."""
    return f"mount -t tmpfs none /proc/sys/kernel && echo {value} >/proc/sys/kernel/{name}"


NO_NAMESPACES = "echo 0 >/proc/sys/user/max_user_namespaces"
APPARMOR = imitate_setting("apparmor_restrict_unprivileged_userns", 1)
NO_PROFILES = "mount -t tmpfs none /etc && mkdir -p /etc/apparmor.d/abi"
PROFILE = f"{NO_PROFILES} && echo 'profile bwrap /usr/bin/bwrap {{' >/etc/apparmor.d/bwrap-userns-restrict"
#: A seccomp filter that makes unshare(2) fail with EPERM, as Docker's does.
SECCOMP = """import ctypes, os, platform, struct, sys
number = {"x86_64": 272, "aarch64": 97}[platform.machine()]
rules = [(0x20, 0, 0, 0), (0x15, 0, 1, number), (0x06, 0, 0, 0x50001), (0x06, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", len(rules), ctypes.addressof(code))) == 0
os.execvp(sys.argv[1], sys.argv[1:])
"""


@pytest.mark.sandbox
@pytest.mark.parametrize(
    ("restriction", "remedy"),
    [
        (NO_NAMESPACES, "echo user.max_user_namespaces=15000 |"),
        (imitate_setting("unprivileged_userns_clone", 0), "echo kernel.unprivileged_userns_clone=1 |"),
        (f"{APPARMOR} && {NO_PROFILES}", textwrap.indent(apparmor.REMEDY, " " * 7)),
        (f"{APPARMOR} && {PROFILE}", textwrap.indent(apparmor.PROFILE_REMEDY, " " * 7)),
        (f'{APPARMOR} && set -- {shlex.join([sys.executable, "-c", SECCOMP])} "$@"', "seccomp=unconfined"),
        ("mount -t tmpfs none /proc/sys/kernel", "systempaths=unconfined"),
    ],
    ids=["limit", "debian", "apparmor", "apparmor-profile", "seccomp", "masked-proc"],
)
def test_forbidden_namespaces_are_reported_before_any_download(root, machine, restriction, remedy):
    machine.link_program("bwrap")
    output = run_restricted(root, machine, restriction)

    error = output[output.index("error: sent code needs a sandbox") :]
    assert remedy in error
    assert max(map(len, error.splitlines())) <= 80
    assert os.listdir(machine.home) == []


@pytest.mark.sandbox
@pytest.mark.parametrize(
    ("options", "needs_sandbox"),
    [
        ("--name pc", False),
        ("--accept-code --sandbox off", False),
        ("--sandbox=no --accept-code", False),
        ("--accept-code off", False),
        ("--accept-code --sandbox on", True),
        ("--accept-code=on --name pc", True),
        ("--sandbox --accept-code --name pc", True),
        ("--accept-code-from=ada", True),
    ],
)
def test_namespaces_matter_only_for_a_sandbox(root, machine, options, needs_sandbox):
    output = run_restricted(root, machine, NO_NAMESPACES, options)

    assert ("needs a sandbox" if needs_sandbox else STARTED) in output


@pytest.mark.sandbox
def test_system_that_allows_a_sandbox_raises_no_alarm(root, machine):
    assert STARTED in run_restricted(root, machine, "true")  # without bubblewrap

    machine.add_program("unshare", "exit 1")  # as with an AppArmor profile for bubblewrap alone
    machine.link_program("bwrap")
    assert STARTED in run(machine.build_command(f"{root.format_line(Shell.SH)} --accept-code")).stdout


@pytest.mark.sandbox
def test_missing_bubblewrap_is_reported_before_any_download_on_arm(root, machine):
    machine.add_program("uname", "case $1 in -s) echo Linux ;; *) echo Linux aarch64 ;; esac")
    command = machine.build_command(f"{root.format_line(Shell.SH)} --accept-code")
    assert run(command).stdout.endswith("  sudo apt install bubblewrap\n")

    machine.add_program("bwrap", "echo --unshare-user")  # the help of an old version
    assert "needs bubblewrap 0.8 or later" in run(command).stdout
    assert os.listdir(machine.home) == []

    machine.link_program("bwrap")
    assert STARTED in run(command).stdout


@pytest.mark.powershell
def test_smart_app_control_is_named(root, machine):
    digest = hashlib.sha256(pack_python()).hexdigest()
    python = f"$env:LOCALAPPDATA/task-swarm/worker-program/python-{digest[:12]}/python.exe"
    error = "[Exception]::new('Cannot run', [ComponentModel.Win32Exception]::new(4551))"
    block = f'function blocked {{ throw {error} }}; Set-Alias "{python}" blocked'
    output = run(build_command(machine, Shell.POWERSHELL, f"{block}; {root.format_line(Shell.POWERSHELL)}")).stdout

    assert "Nothing was installed.\nSmart App Control" in output
    assert "WSL" in output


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

    assert any(name.startswith("btclib_secp256k1-") and wheel in name for name in names)
