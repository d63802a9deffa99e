"""Random calls, with the user's own saves and a killed caller at random lines of the code that applies them."""

import contextlib
import itertools
import os
import random
import signal
import sys
import warnings
from pathlib import Path

import pytest

from harness.package_index import write_files
from swarm.apps.programs.files import changes, kept, writing
from swarm.errors import SwarmError
from swarm.ipfs.file_archive import Action
from swarm.system.platform import files as platform
from tests.seeds import list_seeds
from tests.swarm.apps.programs.files.test_returned import pack, read_tree, receive

TRACED = {module.__file__ for module in (kept, writing, platform)}
#: The places for outputs. Only the first two arrive.
TARGETS = ["out/{}.txt", "in/{}.txt", "out/{}.sh", ".trash/{}.txt", "read/{}.txt", None]


def draw_call(rng, data, names):
    """Return a call's entries, and the output that each deleted file needs, which is None if it cannot arrive."""
    sources = sorted((data / "in").glob("*.txt"))
    operations = []
    outputs = {}
    has_unshared = False
    for source in rng.sample(sources, min(len(sources), rng.randint(1, 3))):
        old = source.read_bytes()
        new = f"<call {next(names)}>".encode()
        kind = rng.choice(["move", "convert", "empty", "rewrite", "append"])
        if kind == "rewrite":
            operations.append((source, new, Action.FILE, old))
        elif kind == "append":
            operations.append((source, new, Action.APPEND, None))
        elif old:
            operations.append((source, b"", Action.FILE if kind == "empty" else Action.DELETE, old))
            content = old if kind == "move" else new
            target = rng.choices(TARGETS, [6, 4, 1, 1, 1, 1])[0]
            if target is None:
                has_unshared = True
                outputs[source] = None
            else:
                path = data / target.format(next(names))
                operations.append((path, content, Action.FILE, None))
                outputs[source] = (path, content) if target in TARGETS[:2] else None
    fields = {"has_unshared": has_unshared, "is_certain": True}
    return [pack(*operation, **fields) for operation in operations], outputs, sources


def save(path, content, *, is_in_place):
    if is_in_place:
        path.write_bytes(content)
    else:
        path.with_name(".editor").write_bytes(content)
        path.with_name(".editor").replace(path)


def apply_with_events(data, entries, events):
    """Apply a call in a child process, which runs each event before the line with its number.

    Returns:
        Whether the process was killed.
    """
    lines = itertools.count()

    def trace(frame, _event, _argument):
        if frame.f_code.co_filename not in TRACED and frame.f_code is not changes.Changes.apply.__code__:
            return None
        events.get(next(lines), lambda: None)()
        return trace

    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # other tests leave threads
        child = os.fork()
    if not child:
        code = 1
        try:
            sys.settrace(trace)
            with contextlib.suppress(SwarmError):
                receive(entries, [data], [data / "read"])
            code = 0
        finally:
            os._exit(code)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, -signal.SIGKILL)
    return code != 0


@pytest.mark.slow
@pytest.mark.usefixtures("new_program")
@pytest.mark.parametrize("can_exchange", [True, False])
@pytest.mark.parametrize("seed", list_seeds(6))
def test_no_version_of_the_user_is_lost(tmp_path, monkeypatch, seed, can_exchange):
    if not can_exchange:
        monkeypatch.setattr(platform, "_rename", lambda *_: False)  # as on NFS
    rng = random.Random(seed)
    names = itertools.count()
    data = tmp_path / "data"
    versions = set()
    for step in range(15):
        content = f"<user {next(names)}>"
        write_files(data, {f"in/{next(names)}.txt": content})
        versions.add(content.encode())
        entries, outputs, sources = draw_call(rng, data, names)
        edited = rng.choice([*outputs, *outputs, *sources])
        saved = f"<user {next(names)}>".encode()
        done = tmp_path / f"saved-{step}"

        def edit(edited=edited, saved=saved, done=done, is_in_place=rng.random() < 0.3):  # noqa: B008
            if edited.exists():
                done.write_text(edited.read_bytes().hex())
                save(edited, saved, is_in_place=is_in_place)

        events = {rng.randrange(300): edit, rng.randrange(600): lambda: os.kill(os.getpid(), signal.SIGKILL)}
        was_killed = apply_with_events(data, entries, events)
        if done.exists():  # the user has replaced the earlier version
            assert was_killed or edited.read_bytes().startswith(saved)
            before = bytes.fromhex(done.read_text())
            versions = {version for version in versions if not before.startswith(version)} | {saved}
        for staged in data.rglob(f"{writing.STAGING_PREFIX}*"):  # a later run removes these
            staged.unlink()
        found = [content for name, content in read_tree(tmp_path).items() if "/set-aside" not in name]
        assert not [version for version in versions if not any(one.startswith(version) for one in found)]
        for source in outputs:
            if not source.exists() or not source.read_bytes():
                assert None not in outputs.values()
                is_displaced = any(data.glob(f"in/.swarm-replaced-*-{source.name}"))  # the caller was killed
                assert is_displaced or all(path.read_bytes() == content for path, content in outputs.values())


def test_undoing_a_change_does_not_undo_a_later_save(tmp_path):
    write_files(tmp_path, {"notes": "first", "staged": "call"})
    notes, staged = str(tmp_path / "notes"), str(tmp_path / "staged")
    rescued = []
    transaction = writing.Transaction(lambda _, hidden: rescued.append(Path(hidden).read_bytes()))
    with contextlib.suppress(OSError), transaction:
        transaction.replace(staged, notes, writing.digest_file(staged), writing.digest_file(notes))
        save(Path(notes), b"second", is_in_place=False)
        raise OSError("a later step has failed")
    assert (read_tree(tmp_path), rescued) == ({"notes": b"second"}, [b"first"])
