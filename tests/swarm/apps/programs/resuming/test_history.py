"""Which changes to the shared files count for a call whose worker has reported its uses."""

import os
import time
from types import SimpleNamespace

import pytest

from swarm.apps.functions.privacy.listing import Listing
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.resuming.history import Exemptions, History
from swarm.content.file_uses import INCOMPLETE_KEYS, CallUses, TaskUses, Use, build_key
from swarm.ipfs.file_archive import find_entry

NOTHING = Exemptions(False, lambda *_: False, lambda _: False, lambda _: False)


class Runs:
    """Successive runs of one journal, which shares a directory."""

    def __init__(self, directory):
        self.directory = directory
        self.journal = SimpleNamespace(records=[], ended_ns=0)
        self.journal.add = self.journal.records.append
        self._count = 0

    def start(self):
        self.history = History(self.journal, self._count, time.time_ns() + 10**12)
        self._count += 1
        return self.submit()

    def submit(self):
        roots = [str(self.directory)]
        stamps = Listing(build_layout(roots), roots).stamps
        self.history.observe({*stamps, *self.history.list_paths(roots)}, stamps)
        return self.history.position

    def deliver(self, call, name, text):
        path = self.directory / name
        path.touch()
        with self.history.record_changes(call, [find_entry(str(path))]):
            path.unlink() if text is None else path.write_text(text)

    def build_keys(self, use, name):
        return (build_key(use, bytes(self.directory / name)),)

    def has_changed(self, position, use, name):
        return self.history.find_change(position, self.build_keys(use, name), NOTHING) is not None


@pytest.fixture
def runs(tmp_path):
    (tmp_path / "input").write_text("old")
    return Runs(tmp_path)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda path: os.utime(path, (1, 1)), {Use.STATUS}),
        (lambda path: (path.write_text("new"), os.utime(path, (1, 1))), {Use.READ, Use.STATUS, Use.WRITTEN}),
        (lambda path: (path.chmod(0o700), os.utime(path, (1, 1))), {Use.READ, Use.STATUS, Use.WRITTEN}),
        (os.unlink, set(Use)),
    ],
    ids=["touched", "edited", "permissions", "deleted"],
)
def test_a_change_counts_for_the_uses_that_could_notice_it(runs, change, expected):
    position = runs.start()
    runs.history.contents.add_uses(TaskUses((), (CallUses(runs.build_keys(Use.READ, "input"), ()),)))
    change(runs.directory / "input")
    runs.start()
    for name in ("input", "*"):
        assert {use for use in Use if runs.has_changed(position, use, name)} == expected
    assert not runs.has_changed(position, Use.READ, "other")
    assert runs.history.find_change(position, None, NOTHING) == bytes(runs.directory / "input")


def test_a_module_counts_for_every_call(runs):
    position = runs.start()
    (runs.directory / "plugin.py").touch()
    runs.start()
    assert runs.has_changed(position, Use.READ, "other")


@pytest.mark.parametrize("key", sorted(INCOMPLETE_KEYS))
def test_a_command_of_an_older_worker_depends_on_added_files_but_not_on_the_outputs_of_its_run(runs, key):
    keys = [key]
    position = runs.start()
    runs.deliver(0, "output", "new")
    runs.history.note_write(str(runs.directory / "report"))
    (runs.directory / "report").write_text("new")
    runs.history.close()
    runs.start()
    assert runs.history.find_change(position, keys, NOTHING) is None
    (runs.directory / "override").touch()
    runs.start()
    assert runs.history.find_change(position, keys, NOTHING) == bytes(runs.directory / "override")


def test_a_read_counts_if_the_program_has_replaced_the_file(runs):
    position = runs.start()
    runs.history.note_write(str(runs.directory / "input"))
    (runs.directory / "input").write_text("replaced")
    runs.history.close()
    runs.start()
    assert runs.has_changed(position, Use.READ, "input")


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize("text", ["another", None])
def test_a_later_version_counts_only_once_calls_have_seen_other_inputs(runs, text, is_edited):
    runs.start()
    runs.deliver(0, "output", "first")
    position = runs.submit()
    if text is None:
        runs.deliver(1, "output", None)  # the second stage consumes it
    if is_edited:
        (runs.directory / "input").write_text("edited")
    runs.start()
    if text is not None:
        runs.deliver(0, "output", text)
    runs.start()  # the previous run was killed before its second stage
    assert runs.has_changed(position, Use.READ, "output") == is_edited
