"""Feed damaged records to every reader, under a memory cap. Usage: python -m MODULE SEED COUNT"""

import contextlib
import random
import resource
import struct
import sys
import warnings
from pathlib import Path

import msgspec
import orjson

from swarm.content.serialization import nans, records
from swarm.content.serialization.layout import split_record
from swarm.errors import MalformedInput
from tests.swarm.content.serialization.samples import CODEC, FRAME, LEAVES, encode, generate

SPARE_BYTES = 500 * 10**6
ODD_ITEMS = [None, True, -1, 0, 1, 2, 10**9, 2**31, 2**62, 2**64 - 1, 1e308, "", "os.system", "../x", "null", "object"]
ODD_ITEMS += ["|O", "|V0", "<U0", "<U99999999", "<M8[0s]", "<i8", "|b1", "string", "large_string", "9" * 30 + "D"]


def assemble(nodes, buffers=b""):
    head = nodes if isinstance(nodes, bytes) else msgspec.msgpack.encode(nodes)
    return struct.pack(">cBII", b"\xc1", 1, len(head), len(buffers)) + head + buffers


def damage_bytes(rng, data):
    damaged = bytearray(data)
    for _ in range(rng.randint(1, 3) if data else 0):
        damaged[rng.randrange(len(data))] = rng.choice([0, 0x7F, 0xDD, 0xDF, 0xFF, rng.randrange(256)])
    return bytes(damaged)


def damage(rng, record, tags):
    head, buffers = map(bytes, split_record(record))
    nodes = msgspec.msgpack.decode(head)
    node = rng.choice(nodes)
    match rng.randrange(8):
        case 0:
            return damage_bytes(rng, record)
        case 1:
            buffers = damage_bytes(rng, buffers)
        case 2:
            node[0] = rng.choice(tags)
        case 3:
            rng.shuffle(node[2])
        case 4:  # a lazy value of any length takes the place of a leaf
            node[:3] = ["range", [0, 10**12, 1], []]
        case _ if node[1]:
            index = rng.randrange(len(node[1]))
            node[1][index] = rng.choice(ODD_ITEMS)
    return assemble(nodes, buffers)


def read(record):
    """Return whether the record was decoded."""
    records.is_well_formed(record)
    records.digest_record(nans.normalize_nans(record))
    with contextlib.suppress(MalformedInput):
        orjson.dumps(records.to_json_record(record))
    try:
        CODEC.decode_result(record, [(0, list)].__getitem__)
    except MalformedInput as error:
        if isinstance(error.__cause__, MemoryError):
            raise
        return False
    return True


def main(seed, count):
    warnings.simplefilter("ignore")
    rng = random.Random(seed)
    values = [*LEAVES, *(FRAME[name] for name in FRAME), *(generate(rng, 2) for _ in range(50))]
    originals = [encode((value,)) for value in values]
    assert all(map(read, originals))
    tags = sorted({node[0] for record in originals for node in msgspec.msgpack.decode(split_record(record)[0])})
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used_bytes + SPARE_BYTES,) * 2)
    print(sum(read(damage(rng, rng.choice(originals), [*tags, "file", "input"])) for _ in range(count)))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
