"""Stored forms: a group's result, a checkpoint's record, and a command and a journal of ``swarm each``, as of 0.8.0."""

import hashlib
import os
import sqlite3
from contextlib import closing

import msgspec

from swarm.apps.each.formats import Command, Source, Trace
from swarm.apps.each.journal import Ended, Journal, Writer
from swarm.content.call_groups import Failure, GroupResult, Span, decode_group
from swarm.wire import TaskBody
from swarm.worker.checkpoints import Record

GROUP = (
    b"\xc1\x01\x00\x00\x00\x1d\x00\x00\x00\x8c\xdd\x00\x00\x00\x02\x94\xa5group\x90\x90\xcc\x8c\x94\xa6result\x91\xc0"
    b'\x91\x00\x00\x83\xa5spans\x92\x82\xa7records\x92\xc4\r{"result":4}\n\xc4\r{"result":9}\n\xa5files\x01\x81'
    b"\xa7failure\x83\xa6reason\xa7crashed\xa6detail\xa7SIGKILL\xa6report\xa6report\xa6output\xa6hello\n"
    b"\xafhas_failed_next\xc3"
)
COMMAND = (
    b"\x8d\xa6number\x02\xa8argument\xc4\x05\xff.png\xa4slot\xd9 aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\xa7version\xa1v"
    b'\xa6script\xc4\x13ocr "${EACH_INPUT}"\xa9variables\x81\xc4\nEACH_INPUT\xc4\x05\xff.png\xa5roots\x91\xc4\x04text'
    b"\xabdirectories\x91\xc4\x06text/a\xa7sources\x91\x86\xa4path\xc4\x05\xff.png\xa7content\x00\xa4mode\xcd\x01\xa4"
    b"\xabmodified_ns\x07\xa9is_shared\xc2\xaalocal_path\xc4\x00\xa8programs\x91\xa3ocr\xabsearch_path\x91\xa8/opt/bin"
    b"\xacaccepts_gaps\xc3\xabis_compared\xc3"
)
CHECKPOINT = (
    b'{"task":{"id":"t","job":"j","kind":"code","urls":[],"spec":{"number":3}},'
    b'"fence":5,"version":"1","away_s":3600.0,"ran_s":12.5,"early_deaths":1}'
)
JOURNAL = """
CREATE TABLE finished (slot TEXT PRIMARY KEY, version TEXT, task TEXT, output BLOB, file_count INTEGER);
CREATE TABLE files (path BLOB PRIMARY KEY, slot TEXT, argument BLOB, stamp TEXT, planned_ns INTEGER);
CREATE TABLE detached (slot TEXT PRIMARY KEY, version TEXT, job TEXT);
INSERT INTO finished VALUES ('aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa', 'v', 't', x'6f6b', 1);
INSERT INTO files VALUES (x'6f7574', 'aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa', x'ff2e706e67', '4 7000000000', 9);
INSERT INTO detached VALUES ('aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa', 'v', 'j');
"""


def test_result_of_a_group_opens_whole():
    values = Span([b'{"result":4}\n', b'{"result":9}\n'], files=1)
    failure = Span(failure=Failure("crashed", "SIGKILL", "report"))
    assert decode_group(GROUP) == GroupResult([values, failure], "hello\n", has_failed_next=True)


def test_command_opens_whole():
    assert msgspec.msgpack.decode(COMMAND, type=Command) == Command(
        number=2,
        argument=b"\xff.png",
        slot="a" * 32,
        version="v",
        script=b'ocr "${EACH_INPUT}"',
        variables={b"EACH_INPUT": b"\xff.png"},
        roots=(b"text",),
        directories=(b"text/a",),
        sources=(Source(b"\xff.png", 0, 0o644, 7, is_shared=False),),
        programs=("ocr",),
        search_path=("/opt/bin",),
        accepts_gaps=True,
        is_compared=True,
    )


def test_journal_opens_whole(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    home = tmp_path / "task-swarm/each" / hashlib.sha256(bytes(tmp_path.resolve())).hexdigest()[:16]
    home.mkdir(parents=True)
    with closing(sqlite3.connect(home / "journal.sqlite")) as database:
        database.executescript(JOURNAL)
    (tmp_path / "out").write_text("text")
    os.utime(tmp_path / "out", (7, 7))
    command = msgspec.msgpack.decode(COMMAND, type=Command)

    with closing(Journal(tmp_path)) as journal:
        journal.add(command, is_done=False)

        assert journal.find_finished(command, "t") == Trace()
        assert journal.open_output(Ended(2, command.slot, b"", None, None)).read() == b"ok"
        assert journal.find_writer("out") == Writer(command.slot, b"\xff.png", True, True, 9)
        assert journal.list_submitted() == ["j"]


def test_record_of_a_checkpoint_opens_whole():
    task = TaskBody(id="t", job="j", kind="code", urls=(), spec={"number": 3})
    expected = Record(task=task, fence=5, version="1", away_s=3600.0, ran_s=12.5, early_deaths=1)
    assert msgspec.json.decode(CHECKPOINT, type=Record) == expected
