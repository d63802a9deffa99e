"""The link between a hub and an agent, and the conversation that precedes it."""

import asyncio
import contextlib
import os
import random
import socket
import struct
import sys
import zlib

import pytest

from swarm.apps.programs.hosts import sameness
from swarm.apps.programs.hosts.commands import Command
from swarm.apps.programs.hosts.link import SILENCE_S, Kind, Link, LinkLost, _read_piece
from swarm.apps.programs.hosts.shell import Shell
from swarm.apps.programs.hosts.uplink import Upload

pytestmark = pytest.mark.asyncio


@contextlib.asynccontextmanager
async def open_pair():
    ends = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    try:
        yield ends
    finally:
        for _, writer in ends:
            with contextlib.suppress(AttributeError):  # it has closed already
                writer.transport.abort()
        await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def open_shell(*command):
    shell = await Shell.start(Command(command), os.environ)
    try:
        await shell.wait_for_start()
        yield shell
    finally:
        await shell.close()


@pytest.mark.slow
async def test_a_connection_that_nobody_reads_does_not_delay_another():
    data = bytes(1_000_000) + random.Random(0).randbytes(20_000_000)
    async with contextlib.AsyncExitStack() as stack:
        pipes, *sockets = [await stack.enter_async_context(open_pair()) for _ in range(5)]
        servers = iter(sockets[2:])

        async def connect():
            return next(servers)[0]

        links = [Link(pipes[0], print), Link(pipes[1], print, connect=connect)]
        for link in links:
            stack.callback(asyncio.create_task(link.run()).cancel)
        links[0].forward(sockets[0][0])
        links[0].forward(sockets[1][0])
        sockets[2][1][1].write(data)
        sockets[2][1][1].close()
        await asyncio.sleep(0.1)
        sockets[3][1][1].write(b"small")

        assert await sockets[1][1][0].readexactly(5) == b"small"
        assert sockets[2][1][1].transport.get_write_buffer_size() > 0
        assert await sockets[0][1][0].read() == data


@pytest.mark.parametrize("body", [b"", b"question"])
async def test_the_headers_of_a_request_share_a_frame_with_its_body(body):
    head = b"POST /files HTTP/1.1\r\n\r\n"
    reader = asyncio.StreamReader()
    reader.feed_data(head)
    asyncio.get_running_loop().call_soon(reader.feed_data, body)

    assert await _read_piece(reader, 1000) == head + body


def compressed_frame(payload):
    return struct.pack(">BII", Kind.COMPRESSED, 1, len(payload)) + payload + b"\n"


@pytest.mark.parametrize(
    ("frames", "message"),
    [
        (b"Welcome to the cluster\n", "something else has written"),
        (b"".join(struct.pack(">BII", Kind.OPEN, number, 0) + b"\n" for number in range(200)), "too many connections"),
        (
            struct.pack(">BII", Kind.OPEN, 1, 0)
            + b"\n"
            + 70 * (struct.pack(">BII", Kind.DATA, 1, 65_536) + bytes(65_537)),
            "more than its window",
        ),
        (compressed_frame(b"plain"), "cannot be decompressed"),
        (compressed_frame(zlib.compress(bytes(10_000_000))), "cannot be decompressed"),
    ],
    ids=["text", "connections", "data", "not compressed", "too large"],
)
async def test_a_host_that_breaks_the_protocol_is_dropped(frames, message):
    async with open_pair() as (hub, host):
        host[1].write(frames)

        with pytest.raises(LinkLost, match=message):
            await Link(hub, print, connect=asyncio.Event().wait).run()


async def test_a_frame_may_take_longer_than_the_timeout_while_it_keeps_arriving(monkeypatch):
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    messages = []
    async with open_pair() as (hub, _):
        running = asyncio.create_task(Link((reader, hub[1]), messages.append).run())
        for piece in (struct.pack(">BII", Kind.MESSAGE, 0, 7), b'{"a', b'":', b"1", b"}\n"):
            reader.feed_data(piece)
            await asyncio.sleep(0.01)
            monkeypatch.setattr(loop, "time", lambda clock=loop.time: clock() + SILENCE_S / 3)
        monkeypatch.setattr(loop, "time", lambda clock=loop.time: clock() + SILENCE_S)

        with pytest.raises(LinkLost, match="has not answered"):
            await running

    assert messages == [{"a": 1}]


async def test_a_shell_behind_a_chatty_login_gets_scripts_and_files_unchanged(tmp_path):
    (tmp_path / "sent").write_bytes(random.Random(0).randbytes(1_500_000))

    async with open_shell("sh", "-c", "echo Hello; printf 'no newline'; exec sh") as shell:
        assert await shell.run("printf '%s\\n' 'a\\nb' 'c\nd'; false") == (1, "a\\nb\nc\nd")
        await shell.run(f"upload={tmp_path}/part")
        await shell.send_file(tmp_path / "sent", Upload())

    assert (tmp_path / "part").read_bytes() == (tmp_path / "sent").read_bytes()


@pytest.mark.parametrize(("kept", "offset"), [(b"0123", 4), (b"01\0\0", 0), (b"0123456789", 10), (None, 0)])
async def test_an_upload_continues_after_the_intact_part_of_an_earlier_run(tmp_path, kept, offset):
    (tmp_path / "sent").write_bytes(b"0123456789")
    if kept:
        (tmp_path / "part").write_bytes(kept)

    async with open_shell("sh") as shell:
        await shell.run(f"upload={tmp_path}/part")
        assert await shell.count_received(tmp_path / "sent") == offset
        await shell.send_file(tmp_path / "sent", Upload(), offset)

    assert (tmp_path / "part").read_bytes() == b"0123456789"


@pytest.mark.parametrize(
    ("first_mb", "second_mb", "now", "waits"),
    [
        pytest.param(2, 1, 1.5, True, id="slow uplink"),
        pytest.param(2, 1, 3.0, False, id="the first has finished"),
        pytest.param(50, 50, 1.5, False, id="fast uplink"),
        pytest.param(0.5, 5, 1.5, False, id="slow first host"),
    ],
)
async def test_a_host_waits_for_an_earlier_one_only_on_a_slow_uplink(first_mb, second_mb, now, waits):
    first = Upload()
    second = Upload([first])
    first.record(first_mb * 1e6, 0.0, now=1.0)
    assert not second.must_wait(now=now)  # its rate is unknown
    second.record(second_mb * 1e6, 0.0, now=1.0)

    assert second.must_wait(now=now) is waits
    assert not first.must_wait(now=now)


async def test_the_rest_of_a_file_that_cannot_be_written_is_not_run(tmp_path):
    (tmp_path / "sent").write_text(f"touch {tmp_path}/ran\n" * 1000)

    async with open_shell("sh") as shell:
        await shell.run(f"upload={tmp_path}/missing/part")
        status, _ = await shell.send_file(tmp_path / "sent", Upload())
        assert status == 1
        assert await shell.run("echo next") == (0, "next")

    assert not (tmp_path / "ran").exists()


@pytest.mark.sandbox
async def test_a_copy_of_the_directory_does_not_count_as_shared(tmp_path):
    (tmp_path / "work").mkdir()
    (tmp_path / "copy").mkdir()
    with_copy = ("bwrap", "--dev-bind", "/", "/", "--bind", str(tmp_path / "copy"), str(tmp_path / "work"), "sh")

    for command, is_shared in ((["sh"], True), (with_copy, False)):
        async with open_shell(*command) as shell:
            assert (
                await sameness.has_path(shell, str(tmp_path / "work/new"), sys.executable, is_written=True) is is_shared
            )


async def test_a_clone_of_the_disk_does_not_count_as_shared_although_its_inodes_are_equal(tmp_path):
    work = tmp_path / "work"
    work.mkdir()
    # Like a clone, this interpreter keeps reporting the directory as it first saw it.
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\n[ -e "$0.seen" ] || "{sys.executable}" "$@" > "$0.seen"\ncat "$0.seen"\n')
    python.chmod(0o755)

    async with open_shell("sh") as shell:
        assert await sameness.has_path(shell, str(work), str(python), is_written=False)
        assert not await sameness.has_path(shell, str(work), str(python), is_written=True)


async def test_an_environment_with_other_packages_does_not_count_as_the_same(tmp_path, monkeypatch):
    packages = tmp_path / "site-packages"
    (packages / "solver-1.0.dist-info").mkdir(parents=True)
    monkeypatch.setenv("PYTHONPATH", str(packages))
    command = sameness.build_description(sys.executable)
    expected = await sameness.describe_environment(command)

    async with open_shell("sh") as shell:
        assert await sameness.has_environment(shell, command, expected)
        (packages / "solver-1.0.dist-info").rename(packages / "solver-2.0.dist-info")
        assert not await sameness.has_environment(shell, command, expected)


async def test_a_host_gets_no_other_variables_before_it_is_known_to_share_the_files(tmp_path, monkeypatch):
    async with open_shell("sh", "-c", f"tee {tmp_path}/received | sh") as shell:
        monkeypatch.setenv("DB_PW", "hunter2")
        await sameness.has_environment(shell, ["false"], None)

    assert "export HOME=" in (tmp_path / "received").read_text()
    assert "hunter2" not in (tmp_path / "received").read_text()


@pytest.mark.sandbox
@pytest.mark.parametrize(
    ("mount", "expected"), [("true", True), ('mount --bind -o ro "$0"', False), ("mount -t tmpfs none", False)]
)
async def test_a_host_must_show_that_it_can_change_the_code(tmp_path, mount, expected):
    code = tmp_path / "code"
    code.mkdir()
    async with open_shell("unshare", "-rm", "sh", "-c", f'{mount} "$0" && exec sh', str(code)) as shell:
        assert await sameness.can_change(shell, [str(code / "absent"), str(code)]) is expected
    assert not list(code.iterdir())


async def test_secret_variables_and_those_of_the_login_stay_here(monkeypatch):
    for name in ("API_TOKEN", "SLURM_JOB_ID", "SSH_AUTH_SOCK", "CONDA_PREFIX"):
        monkeypatch.setenv(name, f"value of {name}")

    exported = sameness.export_variables()

    assert exported.count("value of") == 1
    assert "CONDA_PREFIX='value of CONDA_PREFIX'" in exported


@pytest.mark.parametrize(
    ("owner", "is_served"), [(os.geteuid(), True), pytest.param(65534, False, marks=pytest.mark.superuser)]
)
async def test_an_agent_serves_only_its_users_connections(tmp_path, owner, is_served):
    program = """if True:
        import asyncio, pathlib
        from swarm.apps.programs.hosts.agent import _Agent

        async def serve():
            print(_Agent(pathlib.Path())._listen(lambda connection: connection.send(b"!")), flush=True)
            await asyncio.to_thread(input)

        asyncio.run(serve())
    """
    pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    agent = await asyncio.create_subprocess_exec(sys.executable, "-c", program, cwd=tmp_path, **pipes)
    url = await agent.stdout.readline()

    with socket.socket() as client:
        os.fchown(client.fileno(), owner, -1)
        client.connect(("127.0.0.1", int(url.rpartition(b":")[2])))
        answer = client.recv(1)
    await agent.communicate(b"\n")

    assert bool(answer) is is_served
