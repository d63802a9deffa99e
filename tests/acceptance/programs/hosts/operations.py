"""Seeded operations on paths, by calls and by the program between them. It prints every value, and the final trees."""

import concurrent.futures
import contextlib
import errno
import mmap
import os
import pathlib
import random
import shutil
import subprocess
import sys
import zlib

DIRECTORIES = ["a", "a/b", "c", "empty", "new"]
FILES = ["x", "y", "a/x", "a/b/x", "a/b/large", "c/x", "c/y", "new/x", "new/b/x"]
#: Calls only follow these.
LINKS = {"links/a": "../a", "links/x": "a/b/x", "links/loop": "loop", "links/dangling": "../new"}
DETOURS = ["links/a/x", "links/a/b/../x", "links/a/../c/y", "links/dangling/x", "./c//x"]


def create_tree(top):
    for name in ("a/b", "c", "empty", "links"):
        os.makedirs(f"{top}/{name}")
    for name in FILES[:-2]:
        pathlib.Path(top, name).write_text(f"{name} " * (20_000 if name.endswith("large") else 3))
    for name, target in LINKS.items():
        os.symlink(target, f"{top}/{name}")


def read(path):
    return zlib.crc32(pathlib.Path(path).read_bytes())


def write(path, mode):
    with open(path, mode) as file:
        return file.write(mode)


def read_mapped(path):
    with open(path, "rb") as file, contextlib.suppress(ValueError):
        return mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[:20]


def read_below_descriptor(path):
    directory, name = os.path.split(path)
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        return read(f"/proc/self/fd/{descriptor}/{name}")
    finally:
        os.close(descriptor)


def append_through_link(path, link):
    link(os.path.abspath(path), "own-link")
    try:
        return write("own-link", "a"), read(path)
    finally:
        os.unlink("own-link")


def run(*command):
    done = subprocess.run(command, capture_output=True, check=False)
    return done.returncode, zlib.crc32(b"".join(sorted(done.stdout.splitlines())))


def describe_tree(top):
    paths = sorted(path for path in pathlib.Path(top).rglob("*") if not path.is_symlink())
    return [(str(path), path.is_file() and (read(path), path.stat().st_mode)) for path in paths]


def operate(top, seed):
    choose = random.Random(seed).choice
    file, other = (f"{top}/{choose(FILES + DETOURS)}" for _ in range(2))
    directory, another = (f"{top}/{choose(DIRECTORIES)}" for _ in range(2))
    operations = [
        (read, file),
        (read, f"{top}/{choose(list(LINKS))}"),
        (read_mapped, file),
        (read_below_descriptor, file),
        (write, file, choose(["w", "a", "r+", "x"])),
        (append_through_link, file, os.link),
        (append_through_link, file, os.symlink),
        (os.path.exists, file),
        (os.path.getsize, file),
        (os.truncate, file, 4),
        (os.chmod, file, 0o755),
        (os.utime, file, (1, 1)),
        (os.unlink, file),
        (os.rename, file, other),
        (os.rename, directory, another),
        (os.mkdir, directory),
        (os.rmdir, directory),
        (shutil.rmtree, directory),
        (shutil.copyfile, file, other),
        (run, "cp", file, other),
        (run, "mv", "-T", directory, another),
        (run, "sh", "-c", f"cd {directory} && cat * | wc -c"),
        (run, "find", directory),
        (describe_tree, directory),
    ]
    function, *arguments = choose(operations)
    try:
        value = function(*arguments)
    except OSError as exc:
        value = errno.errorcode.get(exc.errno)
    return f"{function.__name__}{arguments}: {value}"


def operate_repeatedly(top, seed, _named):
    return [operate(top, f"{seed} {step}") for step in range(6)]


if __name__ == "__main__":
    with concurrent.futures.ProcessPoolExecutor() as pool:
        for number in range(int(sys.argv[1])):
            tree = f"out/{number}"
            create_tree(tree)
            for turn in range(4):
                paths = list(pathlib.Path(tree).rglob("*"))
                print(*pool.submit(operate_repeatedly, tree, f"{number} {turn}", paths).result(), sep="\n")
                print("edit", operate(tree, f"edit {number} {turn}"))
            print(describe_tree(tree))
    shutil.rmtree("out")
