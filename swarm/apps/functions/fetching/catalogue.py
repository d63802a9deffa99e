"""What one process knows about the caller's paths, and its requests to the worker."""

from __future__ import annotations

import contextlib
import io
import os
import socket
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import BinaryIO, Final

import msgspec

from swarm.apps.functions.fetching.predictions import MAX_PREDICTED, predict_paths
from swarm.content.layout import SOCKET_FILE
from swarm.content.offered_files import MISSING, Answer, Download, Need, Node, Query, hash_name

#: The number of one task's paths that the next task examines in advance.
_MAX_REPEATED: Final = 200
#: While a call runs, the files of this many later calls are downloaded.
_CALLS_AHEAD: Final = 3
#: A wrong prediction of a larger file would waste too much.
_MAX_AHEAD_BYTES: Final = 64_000_000
_MAX_CREDIT: Final = 4 * _CALLS_AHEAD

Ask = Callable[[Query | Download], tuple[Answer, list[int]]]


def ask_worker(directory: str, request: Query | Download) -> tuple[Answer, list[int]]:
    """Return the answer of the worker whose socket is in a directory, and the descriptors that came with it."""
    handle = os.open(directory, os.O_PATH)  # its path may be too long for a socket
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as stream:
            connection.connect(f"/proc/self/fd/{handle}/{SOCKET_FILE}")
            connection.sendall(msgspec.msgpack.encode(request))
            connection.shutdown(socket.SHUT_WR)
            start, descriptors, _, _ = socket.recv_fds(connection, 1, 1)
            return msgspec.msgpack.decode(start + stream.read(), type=Answer), descriptors
    finally:
        os.close(handle)


class Catalogue:
    """The caller's answers. Its methods raise ``OSError`` if one does not arrive.

    Args:
        ask: Sends a request.
        get_call: Returns the index of the running call in its task.
    """

    def __init__(self, ask: Ask, get_call: Callable[[], int]) -> None:
        self._ask: Final = ask
        self._get_call: Final = get_call
        #: The latest version of each path, and its time.
        self._nodes: Final[dict[str, tuple[Node, int]]] = {}
        self._submitted_ns = 0
        #: The time of the latest answer, on the caller's clock.
        self.answered_ns = 0
        self._arguments: Sequence[bytes] = ()
        #: The first paths of this task and of the previous one.
        self._used: set[str] = set()
        self._used_before: set[str] = set()
        #: The files whose data is in memory.
        self._loaded: Final[set[str]] = set()
        #: The answers about the files that are downloaded for this task's later calls.
        self._ahead: Final[dict[str, Future[Answer]]] = {}
        #: The number of such downloads that may begin. Calls may skip their files, so only a task or a use adds more.
        self._credit = _CALLS_AHEAD
        self._threads: Final = ThreadPoolExecutor(_CALLS_AHEAD)

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> None:
        """Accept only answers that are newer than the submission of some calls, given their pickled arguments."""
        self._submitted_ns = submitted_ns
        self._arguments = arguments
        self._used_before = self._used
        self._used = set()
        while self._loaded:
            self._unload(self._loaded.pop())
        while self._ahead:
            self._ahead.popitem()[1].cancel()
        self._credit = max(1, self._credit)

    def find(self, path: str, need: Need = Need.STATUS) -> Node:
        if len(self._used) < _MAX_REPEATED:
            self._used.add(path)
        self.load(path, need)
        if (node := self._get(path, need)) is None:
            raise OSError("its directory has been replaced by a link")
        return node

    def load(self, path: str, need: Need) -> None:
        """Ask about a path and its parents, unless the answer is known. Other paths share that round trip."""
        if need is Need.CONTENT and (download := self._ahead.pop(path, None)):
            self._credit = min(_MAX_CREDIT, self._credit + 2)
            with contextlib.suppress(OSError):  # it is asked for again, because the file may have changed meanwhile
                if not download.cancel():  # otherwise, it was waiting for a thread
                    self._accept(download.result())
        if self._get(path, need) is not None:
            return
        predicted = dict.fromkeys(self._used_before, Need.STATUS)
        self._used_before = set()
        predicted.update(dict.fromkeys(self._predict(path, MAX_PREDICTED), need))
        for parent in (path, *predicted):
            while parent := parent.rpartition("/")[0]:
                predicted.setdefault(parent, Need.STATUS)
        unknown = {os.fsencode(one): wanted for one, wanted in predicted.items() if self._get(one, wanted) is None}
        answer, _ = self._request(Query({os.fsencode(path): need}, unknown))
        self._accept(answer)

    def open(self, path: str, node: Node, *, may_link: bool) -> BinaryIO | None:
        """Return the content that ``find`` has described, or None if the worker has linked it. See ``Download``."""
        self._unload(path)  # a later use must ask again, because the file may change
        if node.data is not None:
            return io.BytesIO(node.data)
        _, descriptors = self._request(Download(node, may_link))
        self._start_ahead(path)
        return open(descriptors[0], "rb") if descriptors else None

    def _predict(self, path: str, calls: int) -> list[str]:
        """Return the paths that some later calls will probably use in place of the running call's."""
        arguments = self._arguments[self._get_call() :]
        return list(predict_paths(path, arguments[0], arguments[1 : 1 + calls])) if arguments else []

    def _start_ahead(self, path: str) -> None:
        """Begin to download the next calls' files, if they exist. Otherwise, each call would wait for its own."""
        for later in self._predict(path, _CALLS_AHEAD):
            node = self._get(later, Need.STATUS) or MISSING
            is_wanted = not node.satisfies(Need.CONTENT) and node.size_bytes <= _MAX_AHEAD_BYTES
            if is_wanted and self._credit and later not in self._ahead:
                self._credit -= 1
                with contextlib.suppress(RuntimeError):  # the host allows no further thread
                    self._ahead[later] = self._threads.submit(self._download, os.fsencode(later))

    def _download(self, path: bytes) -> Answer:
        """Put a file into the worker's cache, and return its description. Other threads run this."""
        answer, _ = self._request(Query({path: Need.CONTENT}))
        node = answer.nodes.get(path, MISSING)
        if node.content is not None and node.data is None:
            _, (descriptor,) = self._request(Download(node))
            os.close(descriptor)
        return answer

    def _accept(self, answer: Answer) -> None:
        self.answered_ns = max(self.answered_ns, answer.time_ns)
        for raw_path, node in answer.nodes.items():
            for name, member in (node.members or {}).items():
                self._nodes[os.fsdecode(raw_path + b"/" + name)] = member, answer.time_ns
        for raw_path, node in answer.nodes.items():
            self._nodes[os.fsdecode(raw_path)] = node, answer.time_ns
            if node.data is not None:
                self._loaded.add(os.fsdecode(raw_path))

    def _unload(self, path: str) -> None:
        node, time_ns = self._nodes[path]
        self._nodes[path] = msgspec.structs.replace(node, content=None, data=None), time_ns

    def _get(self, path: str, need: Need) -> Node | None:
        node, time_ns = self._nodes.get(path, (MISSING, -1))
        if time_ns >= self._submitted_ns:
            return node if node.satisfies(need) else None
        directory, _, name = path.rpartition("/")
        parent = self._get(directory, Need.STATUS) if directory else None
        if parent is None or parent.refusal:
            return None
        if not parent.is_directory:
            return MISSING
        return MISSING if parent.names is not None and hash_name(name) not in parent.names else None

    def _request(self, request: Query | Download) -> tuple[Answer, list[int]]:
        answer, descriptors = self._ask(request)
        if answer.error:
            raise OSError(answer.error)
        return answer, descriptors
