"""The output of ``swarm python --dry-run``. It comes from the program's interpreter, which knows the packages."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NoReturn

from swarm.code.packing import collect_project
from swarm.code.selection import show_path
from swarm.content.calls import Location
from swarm.errors import ConfigurationError
from swarm.files.listing import DIRECTORY, Listing
from swarm.files.rules import build_layout
from swarm.files.snapshot import check_content, check_size
from swarm.formatting.counts import format_list, number_of
from swarm.formatting.sizes import format_bytes
from swarm.functions.imports import Module, list_imported_names, resolve_import

__all__: list[str] = []


def list_and_exit(files: Sequence[str], read: Sequence[str]) -> NoReturn:
    code = 0
    try:
        for section in (
            *_describe_code(),
            *_describe_files(files, read),
            "Nothing was sent, and the program did not run.",
        ):
            sys.stdout.write(f"{section}\n")
        sys.stdout.flush()
    except BrokenPipeError:
        pass
    except (ConfigurationError, OSError) as exc:
        sys.stderr.write("\n       ".join([f"error: {exc}", *getattr(exc, "__notes__", ())]) + "\n")
        code = 2
    os._exit(code)  # Python is still starting, and would treat SystemExit as a crash


def _describe_code() -> Iterator[str]:
    main = _find_main()
    names = sorted(set(list_imported_names(main, ast.walk(main.parse()))))
    project = collect_project([Location(name, "") for name in names], (), main.file)
    files = [f"{show_path(main.file)} (only functions and globals)", *sorted(map(show_path, project.files.values()))]
    yield _list("Code, as far as calls use it:", files)
    if packages := project.dependencies.lock.packages:
        yield _list("Packages, which workers install:", [f"{one.name} {one.version}" for one in packages])
    yield from project.warnings


def _find_main() -> Module:
    if sys.argv[0] == "-m":
        sys.path.insert(0, os.getcwd())
        name = sys.orig_argv[-len(sys.argv)].removeprefix("-m")
        if modules := list(resolve_import(f"{name}.__main__")):
            return modules[-1]
    elif (file := Path(sys.argv[0]).resolve()).is_file():
        sys.path.insert(0, str(file.parent))
        return Module("__main__", file, Path(file.name))
    raise ConfigurationError("--dry-run needs an existing script or module")


def _describe_files(files: Sequence[str], read: Sequence[str]) -> Iterator[str]:
    if not files and not read:
        yield "No files are shared. To share a directory, add --read PATH or --files PATH."
        return
    layout = build_layout(files, read)
    for heading, paths in (("Calls may only read:", layout.read_only), ("Calls may read and write:", layout.writable)):
        if paths:
            yield _list(heading, [show_path(Path(path)) for path in paths])
    listing = Listing(layout, layout.shared)
    check_size(sum(stamp.size_bytes for stamp in listing.stamps.values()))
    sizes = {}
    for path, stamp in sorted(listing.stamps.items()):
        if reason := check_content(path, stamp):
            listing.withheld[path] = reason
        elif stamp is not DIRECTORY:
            sizes[path] = stamp.size_bytes
    lines = [f"{show_path(Path(path))} ({format_bytes(size_bytes)})" for path, size_bytes in sizes.items()]
    lines += [f"{show_path(Path(path))} (does not exist yet)" for path in layout.shared if not os.path.exists(path)]
    yield _list(f"{number_of(len(sizes), 'shared file', grouped=True)} ({format_bytes(sum(sizes.values()))}):", lines)
    if listing.withheld:
        yield _list(
            "Not shared:", [f"{show_path(Path(path))}: {reason}" for path, reason in sorted(listing.withheld.items())]
        )


def _list(heading: str, lines: Sequence[str]) -> str:
    return format_list(heading, lines, len(lines))
