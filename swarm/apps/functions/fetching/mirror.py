"""The creation of the caller's paths on the host's disk, just before a system call uses them."""

from __future__ import annotations

import collections
import contextlib
import errno
import itertools
import os
import shutil
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarm.apps.functions.fetching.catalogue import Catalogue
from swarm.apps.functions.file_events import READING, Operation
from swarm.content.file_uses import MEMBERS, Use, build_key, get_use
from swarm.content.layout import ORIGINALS_LAYER
from swarm.content.offered_files import CHANGED_LINK, LINKED_FILE, MISSING, Need, Node, Opening, Versions
from swarm.ipfs.trees import MAX_INPUT_BYTES

#: Linux follows no more links in one path.
_MAX_LINKS: Final = 40
#: Beyond these limits, the files and the originals that the last call has not used are removed.
_MAX_UNUSED_BYTES: Final = 64_000_000
_MAX_CHANGED: Final = 100
#: From this size on, the processes that only read a file share one copy.
_MIN_LINKED_BYTES: Final = 100_000_000
#: This much of the disk stays free for calls' outputs, and for the host's other users.
_RESERVED_BYTES: Final = 200_000_000
#: Every other operation needs a file's content.
_NEEDS: Final = {Operation.TEST: Need.STATUS, Operation.ENTER: Need.STATUS, Operation.LIST: Need.MEMBERS}
#: Any other operation may write. A file that is emptied has a change to show that, and is then only a stream.
_OPENINGS: Final = {
    Operation.READ: Opening.READ,
    Operation.RUN: Opening.READ,
    Operation.APPEND: Opening.APPEND,
    Operation.REPLACE: Opening.APPEND,
}


class Withheld(Exception):
    """The caller does not send a path."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(reason)
        self.path: Final = path


class _Made(NamedTuple):
    """The mode of a call's new directory, and a time before its creation, on the caller's clock."""

    mode: int
    after_ns: int


class Mirror:
    """One process's copy of the caller's files. Its methods raise ``Withheld`` or ``OSError`` if one is unavailable.

    Each path is compared with the caller's once in each task, before its first use. From then on, the disk decides, so
    a file that a call has deleted does not reappear.

    Args:
        catalogue: The caller's versions.
        prefix: See ``View``.
        covers: Returns whether a path on this disk stands for one of the caller's.
        list_open: Returns the files that the process has open or mapped.
    """

    def __init__(
        self, catalogue: Catalogue, prefix: str, covers: Callable[[str], bool], list_open: Callable[[], Collection[str]]
    ) -> None:
        self._changed: Final[dict[str, int]] = {}
        self._numbers: Final = itertools.count()
        self._catalogue: Final = catalogue
        self._prefix: Final = prefix
        self._covers: Final = covers
        self._list_open: Final = list_open
        #: The version that the disk has of each path. The next two are indexes of those paths.
        self._versions: Final[dict[str, Node]] = {}
        self._members: Final[dict[str, set[str]]] = collections.defaultdict(set)
        self._by_key: Final[dict[int, list[str]]] = collections.defaultdict(list)
        #: The version of each path when a call last used it. A test does not replace content that may be cached.
        self._last_used: Final[dict[str, Node]] = {}
        #: The directories that calls have listed, whose optional members therefore exist.
        self._revealed: Final[set[str]] = set()
        #: The dotenv files that the caller has, and why each has been left out.
        self._concealed: Final[dict[str, str]] = {}
        #: The hidden files of the caller's home. They appear in its listing, but cannot be opened.
        self._stand_ins: Final[dict[str, Node]] = {}
        #: The paths that the process had from the start, and that stay as they are.
        self._own: Final[set[str]] = set()
        #: Those that its initializer has written, and the large files that it shares with other processes.
        self._initialized: Final[set[str]] = set()
        self._linked: Final[set[str]] = set()
        self._placeholders: Final[set[str]] = set()
        #: The space that each file takes, if it could become an empty placeholder again.
        self._sizes: Final[dict[str, int]] = {}
        self._added_bytes = 0
        self._allocated_bytes = 0
        #: The paths that this task has compared, the directories that it has completed, and what this call has used.
        self._compared: Final[set[str]] = set()
        self._listed: Final[set[str]] = set()
        self._used: Final[set[str]] = set()
        self._open: Collection[str] = ()
        #: How this call has opened each path, and how earlier ones have opened those that may still be open.
        self._opened: Final[dict[str, Opening]] = {}
        self._opened_before: dict[str, Opening] = {}
        self._made: dict[str, _Made] = {}

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> bool:
        """Update the open files, which calls can read without a system call on a path. Return whether there are any."""
        self._catalogue.begin_task(submitted_ns, arguments)
        self._compared.clear()
        self._listed.clear()
        self._open = self._versions.keys() & self._list_open() if self._versions else ()
        for path in self._open:
            self.prepare(path, Operation.WRITE if path in self._changed else Operation.READ)
        self._opened.clear()
        self._opened_before = {path: self._opened_before.get(path, Opening.APPEND) for path in self._open}
        self._made = {path: made for path, made in self._made.items() if made.after_ns >= submitted_ns}
        return bool(self._open)

    def prepare(
        self, path: str, operation: Operation, *, follows_link: bool = True, is_command: bool = False
    ) -> list[str]:
        """Make a path ready for an operation. Return the caller's links that lead to it, and then its real form."""
        need = _NEEDS.get(operation, Need.CONTENT)
        paths = self._resolve(path, need, follows_link=follows_link)
        path = paths[-1]
        if not self._covers(path):
            node = self._stand_ins.get(path)
            if node is not None and (need is not Need.STATUS or not node.is_file):
                raise Withheld(path, node.refusal)
            return paths
        self._used.add(path)
        self._check_refusal(path, need)
        if operation in (Operation.LIST, Operation.REMOVE, Operation.REMOVE_DIRECTORY):
            self._reveal(path)
            self._list(path)
            self._add_stand_ins(path)
        self._prepare_file(path, operation, is_command=is_command)
        if operation not in READING:
            self._recreate_directory(os.path.dirname(path))
            self._keep_original(path)
        self._note_opening(path, operation)
        if need is not Need.STATUS or self._last_used.get(path, MISSING).content is None:
            self._last_used[path] = self._versions[path]
        return paths

    def find_concealed(self, path: str) -> Withheld | None:
        """Return the reason why a prepared path is missing although the caller has it, if that is so."""
        if path in self._concealed and not os.path.lexists(path):
            return Withheld(path, self._concealed[path])
        return None

    def list_modules(self, directory: str) -> None:
        """Complete a directory for the import system. In a withheld one, that finds only the bundle's modules."""
        if self._covers(directory):
            self._resolve(directory, Need.MEMBERS, follows_link=True)
            with contextlib.suppress(Withheld):
                self._list(directory)

    def prepare_move(self, first: str, second: str) -> None:
        """Make two paths ready to replace each other, with everything below them."""
        paths = [self.prepare(path, Operation.REMOVE, follows_link=False)[-1] for path in (first, second)]
        if any(map(os.path.islink, paths)) or paths[1].startswith(f"{paths[0]}/"):
            return
        for name in {name for path in filter(os.path.isdir, paths) for name in os.listdir(path)}:
            self.prepare_move(f"{paths[0]}/{name}", f"{paths[1]}/{name}")

    def list_changed(self) -> dict[str, int]:
        """Return the paths that calls may have changed, each with a number that changes with its original.

        ``ORIGINALS_LAYER`` has those that existed before.
        """
        return self._changed

    def list_opened(self) -> dict[bytes, Opening]:
        """Return the caller's paths that this call has opened, or that its process had open when its task began."""
        opened = {path: self._opened_before[path] for path in self._open} | self._opened
        return {self._encode(path): openings for path, openings in opened.items()}

    def note_directories(self, modes: Mapping[str, int]) -> None:
        """Remember the directories that a call has created, for the calls that had been submitted by then."""
        self._made.update((path, _Made(mode, self._catalogue.answered_ns)) for path, mode in modes.items())

    def keep_changes(self) -> None:
        """Let the present state of the changed paths count as their originals, as after an initializer."""
        paths = sorted(self._changed)
        self._changed.clear()
        self._initialized.update(paths)
        for path in paths:
            self._sizes.pop(path, None)
            if not (os.path.isdir(path) and os.path.isdir(self._locate_original(path))):
                _remove(self._locate_original(path))
            self._keep_original(path)

    def end_call(self, keys: Iterable[int] = ()) -> Versions:
        """Return what some keys have meant during this call. The view must have undone its changes."""
        versions = {
            key: {self._encode(path): self._versions[path] for path in self._iter_paths(key, among=self._used)}
            for key in keys
        }
        for path in self._used.intersection(self._changed):
            self._set_directory_mode(path)
        self._opened_before.update(self._opened)
        self._opened.clear()
        self._free_space()
        self._allocated_bytes = 0
        self._used.clear()
        return versions

    def describe(self, keys: Iterable[int]) -> Versions:
        """Return what some keys have meant when calls last used them."""
        versions = collections.ChainMap(self._last_used, self._versions)
        return {
            key: {self._encode(path): versions[path] for path in self._iter_paths(key, among=self._last_used)}
            for key in keys
        }

    def _note_opening(self, path: str, operation: Operation) -> None:
        if operation in (Operation.MAKE_DIRECTORY, Operation.REMOVE, Operation.REMOVE_DIRECTORY):
            self._made.pop(path, None)
        elif operation not in _NEEDS and (self._versions[path].mode or operation is not Operation.REPLACE):
            opening = _OPENINGS.get(operation, Opening.WRITE)
            self._opened[path] = self._opened.get(path, opening) | opening

    def _recreate_directory(self, path: str) -> None:
        """Provide a directory that an earlier call has created, because its process may remember that."""
        if path in self._made and not os.path.lexists(path):
            self._recreate_directory(os.path.dirname(path))
            if os.path.isdir(os.path.dirname(path)):
                self._used.add(path)
                self._keep_original(path)
                os.mkdir(path)
                os.chmod(path, self._made[path].mode)

    def _set_directory_mode(self, path: str) -> None:
        """Give a directory and its original the caller's mode, which copies inherit. They stay writable."""
        node = self._versions[path]
        if node.is_directory and not os.path.islink(path):
            for directory in filter(os.path.isdir, (path, self._locate_original(path))):
                with contextlib.suppress(OSError):  # it is one of the sandbox's read-only mounts
                    os.chmod(directory, node.mode & 0o777 | stat.S_IRWXU)

    def _prepare_file(self, path: str, operation: Operation, *, is_command: bool) -> None:
        if path in self._linked and operation not in READING:
            self._unlink(path, self._list_open())
        if path not in self._placeholders:
            return
        if operation not in _NEEDS:
            may_compare_inodes = is_command and path in self._sizes  # as cp does, after its test of the placeholder
            self._fill(path, may_link=operation in READING and not may_compare_inodes)
        elif is_command:
            self._allocate(path)

    def _free_space(self) -> None:
        if self._added_bytes > _MAX_UNUSED_BYTES or len(self._changed) > _MAX_CHANGED:
            self._used.update(self._list_open())
            for path in self._changed.keys() - self._used:
                del self._changed[path]
                if os.path.isfile(self._locate_original(path)):
                    os.unlink(self._locate_original(path))
        if self._added_bytes > _MAX_UNUSED_BYTES:
            self._added_bytes = 0
            for path in self._sizes.keys() - self._used:
                del self._sizes[path]
                self._write_placeholder(path, self._versions[path])

    def _iter_paths(self, key: int, among: Collection[str]) -> Iterator[str]:
        """Yield a key's paths. One for many members of a directory stands only for those that were used."""
        use = get_use(key)
        for path in () if use is Use.WRITTEN else self._by_key.get(key - use, ()):
            if path.endswith(MEMBERS) and use is not Use.LISTED:
                yield from self._members[path.removesuffix(MEMBERS)].intersection(among) - self._initialized
            elif path.removesuffix(MEMBERS) not in self._initialized:
                yield path.removesuffix(MEMBERS)

    def _resolve(self, path: str, need: Need, *, follows_link: bool) -> list[str]:
        """Follow a path as the kernel will, and create each of its parts before looking at it."""
        links: list[str] = []
        names = [name for name in reversed(path.split("/")) if name not in ("", os.curdir)]
        real = ""
        while names and len(links) <= _MAX_LINKS:
            name = names.pop()
            if name == os.pardir:
                real = real.rpartition("/")[0]
                continue
            part = f"{real}/{name}"
            if part not in self._compared and self._covers(part):
                self._load_ahead("/".join([part, *reversed(names)]), need)
                self._compare(part)
            if (names or follows_link) and os.path.islink(part):
                links.append(part)
                target = os.readlink(part)
                names += (name for name in reversed(target.split("/")) if name not in ("", os.curdir))
                real = "" if target.startswith("/") else real
            else:
                real = part
        return [*filter(self._covers, links), real or "/"]

    def _load_ahead(self, path: str, need: Need) -> None:
        """Ask about a whole path at once, instead of taking a round trip for each of its parts."""
        if os.pardir not in path.split("/") and self._covers(path):
            has_content = path in self._versions and path not in self._placeholders
            self._catalogue.load(self._strip(path), Need.STATUS if has_content or os.path.isfile(path) else need)

    def _compare(self, path: str) -> None:
        """Bring a path up to date. Its parents have been compared already."""
        directory = os.path.dirname(path)
        parent = self._versions.get(directory)
        is_callers = parent is None or parent.is_directory or parent.refusal
        node = self._catalogue.find(self._strip(path)) if is_callers and directory not in self._listed else MISSING
        if node.is_optional and directory not in self._revealed:
            if os.path.basename(path).startswith("."):  # the others are tokens, without which caches work
                self._concealed[path] = node.refusal
            node = MISSING
        old = self._versions.get(path)
        if old is None:
            self._index(path, node)
        self._refresh(path, old, node)
        self._compared.add(path)

    def _refresh(self, path: str, old: Node | None, node: Node) -> None:
        if old is None or old.stamp != node.stamp or (old.is_recent and not self._has_same_content(path, old)):
            self._update(path, old or MISSING, node)
        if node.is_directory:
            self._versions[path] = replace(self._versions[path], mode=node.mode)
            self._set_directory_mode(path)

    def _has_same_content(self, path: str, old: Node) -> bool:
        """Compare a shared copy whose stamp proves nothing. It could not be replaced while it is open."""
        return path in self._linked and self._catalogue.find(self._strip(path), Need.CONTENT).content == old.content

    def _index(self, path: str, node: Node) -> None:
        self._members[os.path.dirname(path)].add(path)
        for name in (path, path + MEMBERS):
            self._by_key[build_key(Use.READ, self._encode(name))].append(name)
        is_replaceable = path.endswith(".py") and node.is_file and not node.refusal  # imports do not read it
        if os.path.lexists(path) and not is_replaceable:
            self._own.add(path)

    def _update(self, path: str, old: Node, node: Node) -> None:
        if path in self._linked:
            self._unlink(path, self._open)
        is_same_file = node.is_file and (path in self._changed or old.inode == node.inode)
        if path in self._own:
            self._set_version(path, node)
        elif is_same_file and path in self._open and os.path.isfile(path):  # a thread may be reading it
            self._fill(path, may_link=False)
            self._changed.pop(path, None)
            _remove(self._locate_original(path))
        else:
            self._versions[path] = replace(MISSING, is_recent=True)  # after an error, it is created again
            self._create(path, node)
            self._set_version(path, node)

    def _set_version(self, path: str, node: Node) -> None:
        self._versions[path] = replace(node, data=None, names=None, members=None)

    def _create(self, path: str, node: Node) -> None:
        """Replace what the disk has, apart from a directory that an initializer has made."""
        if not (node.is_directory and os.path.isdir(path) and not os.path.islink(path)):
            self._forget(path)
            _remove(self._locate_original(path))
            _remove(path)
        if node.is_directory:
            os.makedirs(path, exist_ok=True)
            os.makedirs(self._locate_original(path), exist_ok=True)
        elif node.target:
            target = os.fsdecode(node.target)
            os.symlink(self._prefix + target if target.startswith("/") else target, path)
        elif node.is_file:
            self._write_placeholder(path, node)
        elif node.mode:
            os.mkfifo(path)  # it only appears in listings

    def _forget(self, path: str) -> None:
        """Note that a path is about to go, with everything below it."""
        self._changed.pop(path, None)
        self._initialized.discard(path)
        self._linked.discard(path)
        self._placeholders.discard(path)
        self._sizes.pop(path, None)
        for member in self._members.get(path, ()):
            self._versions[member] = MISSING
            self._forget(member)

    def _check_refusal(self, path: str, need: Need) -> None:
        """Allow only a test of a withheld file or directory. A directory may also be opened, but not listed."""
        node = self._versions[path]
        if not node.refusal or path in self._own or node.is_directory:
            return
        if need is not Need.STATUS or not node.is_file:
            raise Withheld(path, node.refusal)

    def _reveal(self, directory: str) -> None:
        """Let a call see the optional files, because it may be about to archive or move their directory."""
        if directory not in self._revealed and self._versions[directory].is_directory:
            members = self._catalogue.find(self._strip(directory), Need.MEMBERS).members or {}
            self._revealed.add(directory)
            for name, node in members.items():
                if node.is_optional and (path := f"{directory}/{os.fsdecode(name)}") in self._compared:
                    self._update(path, MISSING, node)

    def _list(self, path: str) -> None:
        if path in self._listed or not self._versions[path].is_directory:
            return
        node = self._catalogue.find(self._strip(path), Need.MEMBERS)
        if node.refusal:
            raise Withheld(path, node.refusal)
        if node.members is None:
            raise OSError("it was removed during the call")
        members = self._members[path].union(f"{path}/{os.fsdecode(name)}" for name in node.members)
        for member in filter(self._covers, members - self._compared):
            self._compare(member)
        self._set_version(path, node)
        self._listed.add(path)

    def _add_stand_ins(self, directory: str) -> None:
        """Complete a listing with the withheld names that are not mirrored, because the host may have its own."""
        if not self._versions[directory].is_directory:
            return
        members = self._catalogue.find(self._strip(directory), Need.MEMBERS).members or {}
        for name, node in members.items():
            path = f"{directory}/{os.fsdecode(name)}"
            if not node.refusal or self._covers(path) or os.path.lexists(path):
                continue
            if node.is_directory:  # the caller judges what calls miss there
                os.mkdir(path)
            else:
                with _rewrite(path, node):
                    self._stand_ins[path] = node

    def _write_placeholder(self, path: str, node: Node) -> None:
        _remove(path)  # another process or a scratch file may have a link to the content
        self._linked.discard(path)
        self._placeholders.add(path)
        with _rewrite(path, node):
            pass

    def _unlink(self, path: str, open_paths: Collection[str]) -> None:
        """Stop sharing a file that is about to change."""
        if path in open_paths:
            raise OSError("it changed while a call had it open, and it is too large for a copy in each process")
        self._write_placeholder(path, self._versions[path])

    def _allocate(self, path: str) -> None:
        """Give a placeholder the space that its file takes, because its status shows that to programs such as du."""
        node = self._versions[path]
        size_bytes = min(node.size_bytes, node.allocated_bytes)
        if path in self._sizes:
            return
        self._allocated_bytes += size_bytes
        if self._allocated_bytes > MAX_INPUT_BYTES:
            raise OSError("a command has examined too many files that it has not opened")
        self._reserve(path, size_bytes)
        with _rewrite(path, node) as descriptor:
            if size_bytes:
                os.posix_fallocate(descriptor, 0, size_bytes)

    def _fill(self, path: str, *, may_link: bool) -> None:
        self._reserve(path, self._versions[path].size_bytes)
        node = self._catalogue.find(self._strip(path), Need.CONTENT)
        if node.refusal:
            raise Withheld(path, node.refusal)
        if not node.is_file:
            raise OSError("it was removed during the call")
        source = self._catalogue.open(
            self._strip(path), node, may_link=may_link and node.size_bytes >= _MIN_LINKED_BYTES
        )
        if source is None:
            os.rename(self._prefix + LINKED_FILE, path)
            self._linked.add(path)
        else:
            with source, _rewrite(path, node) as descriptor, open(descriptor, "wb", closefd=False) as target:
                shutil.copyfileobj(source, target)
        self._set_version(path, node)
        self._placeholders.discard(path)

    def _reserve(self, path: str, size_bytes: int) -> None:
        if size_bytes + _RESERVED_BYTES > shutil.disk_usage(path).free:
            raise OSError(errno.ENOSPC, "the host's disk has no room for it")
        self._sizes[path] = size_bytes
        self._added_bytes += size_bytes

    def _keep_original(self, path: str) -> None:
        if path in self._changed:
            return
        if self._versions[path].target:
            raise Withheld(path, CHANGED_LINK)
        original = self._locate_original(path)
        if os.path.isdir(path):
            os.makedirs(original, exist_ok=True)
            os.chmod(original, os.stat(path).st_mode | stat.S_IRWXU)
        elif os.path.isfile(path):
            os.makedirs(os.path.dirname(original), exist_ok=True)
            shutil.copy2(path, original)
        self._changed[path] = next(self._numbers)

    def _locate_original(self, path: str) -> str:
        return self._prefix + ORIGINALS_LAYER + self._strip(path)

    def _strip(self, path: str) -> str:
        return path.removeprefix(self._prefix)

    def _encode(self, path: str) -> bytes:
        return os.fsencode(self._strip(path))


@contextlib.contextmanager
def _rewrite(path: str, node: Node) -> Iterator[int]:
    """Yield the descriptor of a file, and then set its size, mode and time. Programs notice if its inode changes."""
    with contextlib.suppress(FileNotFoundError):
        os.chmod(path, 0o600)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT)
    try:
        yield descriptor
        os.ftruncate(descriptor, node.size_bytes)
        os.fchmod(descriptor, node.mode & 0o777 | stat.S_IRUSR)
        os.utime(descriptor, ns=(node.modified_ns, node.modified_ns))
    finally:
        os.close(descriptor)


def _remove(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)
