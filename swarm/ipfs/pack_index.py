"""The index that maps CIDs to locations in packs. The same SQL runs on SQLite and PostgreSQL.

A pack's row is inserted before the pack is written, and deleted before the pack is. A foreign key ties each block to
that row. No block can therefore be indexed in a deleted pack, however writers and compactions interleave.
"""

# ruff: noqa: S608 -- only placeholders and numbers are interpolated

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from swarm.ipfs.cid import Codec, format_cid, parse_cid
from swarm.ipfs.packs import HEADER_BYTES, Span
from swarm.model import Cid

#: Rows per statement. This stays well below both databases' limits on parameters.
PAGE_ROWS: Final = 1_000

#: SQL with ``?`` placeholders, and its parameters.
Query = tuple[str, Sequence[object]]
_T = TypeVar("_T")


class Database(Protocol):
    """A thread-safe database with the tables ``packs`` and ``pack_blocks``."""

    def read(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        """Run a query and return its rows."""

    def write(self, queries: Sequence[Query], *, durable: bool = True) -> list[Any]:
        """Run one transaction and return all its rows. Unless it is ``durable``, a power failure may undo it."""

    def close(self) -> None:
        """Close the connections. Later calls fail."""


class PackRow(NamedTuple):
    """A pack's number and size. The size is 0 until the first write is indexed."""

    pack: int
    size_bytes: int


class PackIndex:
    """The location, size and time of last use of each block."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def close(self) -> None:
        self._database.close()

    def locate(self, cids: Iterable[Cid]) -> dict[Cid, Span]:
        return {cid: Span(*row) for cid, row in self._select("pack, start, length", cids)}

    def sizes(self, cids: Iterable[Cid]) -> dict[Cid, int]:
        return {cid: row[0] for cid, row in self._select("size_bytes", cids)}

    def _select(self, columns: str, cids: Iterable[Cid]) -> Iterator[tuple[Cid, list[int]]]:
        keys = {_encode_key(cid): cid for cid in cids}
        for query in _match_keys(f"SELECT cid, {columns} FROM pack_blocks WHERE cid IN ({{}})", keys):
            for key, *row in self._database.read(*query):
                yield keys[key], row

    def touch(self, cids: Iterable[Cid], now: float) -> dict[Cid, int]:
        """Mark blocks as used, and return the sizes of those that exist."""
        keys = {_encode_key(cid): cid for cid in cids}
        if not keys:
            return {}
        sql = "UPDATE pack_blocks SET used_at = ? WHERE cid IN ({}) RETURNING cid, size_bytes"
        return {keys[key]: size for key, size in self._database.write(_match_keys(sql, keys, now), durable=False)}

    def add(self, pack: PackRow, spans: Mapping[Cid, Span], sizes: Mapping[Cid, int], now: float) -> None:
        """Record a write to a pack, replacing any previous locations of its blocks."""
        sql = """
            INSERT INTO pack_blocks (cid, pack, start, length, size_bytes, used_at) VALUES {}
            ON CONFLICT (cid) DO UPDATE
            SET pack = excluded.pack, start = excluded.start, length = excluded.length, used_at = excluded.used_at
        """
        self._record_write(pack, sql, [(_encode_key(cid), *span, sizes[cid], now) for cid, span in spans.items()])

    def move(self, pack: PackRow, spans: Mapping[Cid, Span]) -> None:
        """Record that blocks were copied to a pack. Those deleted in the meantime stay deleted."""
        sql = """
            UPDATE pack_blocks SET pack = moved.column2, start = moved.column3, length = moved.column4
            FROM (VALUES {}) AS moved WHERE cid = moved.column1
        """
        self._record_write(pack, sql, [(_encode_key(cid), *span) for cid, span in spans.items()])

    def _record_write(self, pack: PackRow, sql: str, rows: list[tuple[Any, ...]]) -> None:
        queries: list[Query] = [("UPDATE packs SET size_bytes = ? WHERE id = ?", (pack.size_bytes, pack.pack))]
        for page in batched(sorted(rows), PAGE_ROWS):  # a consistent lock order avoids deadlocks
            values = ",".join([f"({_placeholders(page[0])})"] * len(page))
            queries.append((sql.format(values), [*chain.from_iterable(page)]))
        self._database.write(queries)

    def delete(self, cids: Iterable[Cid], *, used_before: float) -> list[int]:
        """Delete the blocks that were not used after a time, and return their sizes."""
        sql = "DELETE FROM pack_blocks WHERE used_at <= ? AND cid IN ({}) RETURNING size_bytes"
        queries = _match_keys(sql, map(_encode_key, cids), used_before)
        return [size for (size,) in self._database.write(queries)] if queries else []

    def discard(self, cid: Cid, span: Span) -> None:
        """Delete a block unless it has been stored elsewhere."""
        sql = "DELETE FROM pack_blocks WHERE cid = ? AND pack = ? AND start = ?"
        self._database.write([(sql, (_encode_key(cid), span.pack, span.start))])

    def cids(self) -> Iterator[Cid]:
        sql = "SELECT cid FROM pack_blocks WHERE cid > ? ORDER BY cid"
        return (_decode_key(key) for (key,) in self._paginate(sql, after=b""))

    def cids_in(self, packs: Sequence[int], *, limit: int) -> list[Cid]:
        """Return the first blocks of these packs, in stored order."""
        sql = f"SELECT cid FROM pack_blocks WHERE pack IN ({_placeholders(packs)}) ORDER BY pack, start LIMIT {limit}"
        return [_decode_key(key) for (key,) in self._database.read(sql, packs)]

    def add_pack(self, pack: int) -> None:
        self._database.write([("INSERT INTO packs (id, size_bytes) VALUES (?, 0)", (pack,))], durable=False)

    def has_pack(self, pack: int) -> bool:
        return bool(self._database.read("SELECT 1 FROM packs WHERE id = ?", (pack,)))

    def newest_pack(self) -> PackRow | None:
        rows = self._database.read("SELECT id, size_bytes FROM packs ORDER BY id DESC LIMIT 1")
        return PackRow(*rows[0]) if rows else None

    def packs(self) -> Iterator[PackRow]:
        return map(PackRow._make, self._paginate("SELECT id, size_bytes FROM packs WHERE id > ? ORDER BY id", after=0))

    def pack_usage(self) -> Iterator[tuple[PackRow, int]]:
        """Yield each pack written before the call, with the number of its bytes that are still in use."""
        if (newest := self.newest_pack()) is None:
            return
        sql = f"""
            SELECT id, size_bytes, (SELECT sum(length + {HEADER_BYTES}) FROM pack_blocks WHERE pack = packs.id)
            FROM packs WHERE id > ? AND id <= {newest.pack} AND size_bytes > 0 ORDER BY id
        """
        for pack, size_bytes, used_bytes in self._paginate(sql, after=0, limit=50):  # each row sums a whole pack
            yield PackRow(pack, size_bytes), used_bytes or 0

    def delete_empty_packs(self, packs: Iterable[int]) -> list[PackRow]:
        """Delete and return those of the packs that have no blocks."""
        sql = """
            DELETE FROM packs WHERE id IN ({}) AND NOT EXISTS (SELECT 1 FROM pack_blocks WHERE pack = packs.id)
            RETURNING id, size_bytes
        """
        return [PackRow(*row) for row in self._database.write(_match_keys(sql, packs))]

    def delete_pack(self, pack: int) -> int:
        """Delete a pack with its blocks, and return their number."""
        statements = "DELETE FROM pack_blocks WHERE pack = ? RETURNING 1", "DELETE FROM packs WHERE id = ?"
        return len(self._database.write([(sql, (pack,)) for sql in statements]))

    def _paginate(self, sql: str, *, after: object, limit: int = PAGE_ROWS) -> Iterator[Any]:
        while rows := self._database.read(f"{sql} LIMIT {limit}", (after,)):
            yield from rows
            after = rows[-1][0]


def batched(items: Iterable[_T], size: int) -> Iterator[list[_T]]:
    """Split items into lists, like ``itertools.batched`` in Python 3.12."""
    iterator = iter(items)
    while batch := list(islice(iterator, size)):
        yield batch


def _match_keys(sql: str, keys: Iterable[Any], *parameters: object) -> list[Query]:
    return [(sql.format(_placeholders(page)), [*parameters, *page]) for page in batched(sorted(keys), PAGE_ROWS)]


def _placeholders(values: Sequence[object]) -> str:
    return ",".join("?" * len(values))


def _encode_key(cid: Cid) -> bytes:
    parsed = parse_cid(cid)
    return parsed.digest + parsed.codec.to_bytes()


def _decode_key(key: bytes) -> Cid:
    return format_cid(Codec(key[-1]), key[:-1])
