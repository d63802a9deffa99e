"""The output of ``swarm python --dry-run``. It comes from the program's interpreter, which knows the packages."""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from swarm.apps.functions.code.conda import CondaEnvironment
from swarm.apps.functions.code.installed import Installed
from swarm.apps.functions.code.packing import Project, collect_project
from swarm.apps.functions.conda_packages import list_prefixes
from swarm.apps.functions.imports import Module, list_imported_names, resolve_import
from swarm.apps.functions.privacy.files import describe_withheld
from swarm.apps.functions.privacy.known import is_dotenv, list_secrets, list_settings
from swarm.apps.functions.privacy.listing import DIRECTORY, Listing, check_files, is_shared
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.variables import (
    Variables,
    list_doubtful,
    list_inheritable,
    list_portable,
    list_variables,
    list_words,
)
from swarm.apps.programs.files.installed import list_notices, measure_packages
from swarm.apps.programs.files.offer import build_offer
from swarm.apps.programs.files.rules import build_layout
from swarm.apps.programs.files.snapshot import check_size
from swarm.apps.programs.hosts.trust import find_added_host
from swarm.apps.programs.options import Options, parse_options
from swarm.content.layout import Layout
from swarm.content.locations import Location
from swarm.errors import ConfigurationError
from swarm.system.text.counts import format_list, number_of
from swarm.system.text.paths import show_path
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line, wrap_notice


def list_and_exit(options: Mapping[str, Any]) -> NoReturn:
    code = 0
    try:
        for section in _describe(parse_options(**options)):
            sys.stdout.write(f"{section}\n")
        sys.stdout.flush()
    except BrokenPipeError:
        pass
    except (ConfigurationError, OSError) as exc:
        sys.stderr.write("\n       ".join([f"error: {exc}", *getattr(exc, "__notes__", ())]) + "\n")
        code = 2
    os._exit(code)  # Python is still starting, and would treat SystemExit as a crash


def _describe(options: Options) -> Iterator[str]:
    main = _find_main()
    layout = build_layout(options.files, options.read)
    names = sorted(set(list_imported_names(main, ast.walk(main.parse()))))
    locations = [Location(name, "") for name in names]
    project = collect_project(locations, (), main.file, partial(is_shared, layout), sends_compiled=True)
    yield from _describe_code(main, project)
    if layout.shared or not any(map(find_added_host, options.places)):
        yield from _describe_paths(layout)
    else:
        yield "Added hosts get the files that calls open, apart from keys and hidden files."
        yield _list(
            "Calls there may write in directories that the program creates, and in:",
            list(build_offer(layout.directory).paths),
        )
    if layout.shared:
        yield from _describe_files(layout, project)
    if options.places:
        yield from _describe_inherited(options.variables)
    yield from _describe_variables(layout, options.variables, main, project)
    yield "Nothing was sent, and the program did not run."


def _describe_code(main: Module, project: Project) -> Iterator[str]:
    files = [f"{show_path(main.file)} (only functions and globals)", *sorted(map(show_path, project.files.values()))]
    yield _list("Code, as far as calls use it:", files)
    if packages := project.dependencies.list_for_linux():
        yield _list("Packages, which workers install:", [f"{one.name} {one.version}" for one in packages])
    if installed := project.installed:
        size = format_bytes(measure_packages(installed.packages))
        yield _list(f"Installed files ({size}), from:", list(installed.describe()))
        yield from list_notices(installed, sys.maxsize)
    others = [prefix for prefix in list_prefixes() if prefix not in installed.names]
    if others and project.may_copy:
        heading = "Conda environments that are sent if calls run one of their programs:"
        sizes = (measure_packages(Installed(frozenset([CondaEnvironment(one)])).packages) for one in others)
        yield _list(heading, [f"{one} ({format_bytes(size)})" for one, size in zip(others, sizes, strict=True)])
    yield from project.warnings
    yield from project.dependencies.warnings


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


def _describe_paths(layout: Layout) -> Iterator[str]:
    if not layout.shared:
        yield "No files are shared. To share a directory, add --read PATH or --files PATH."
    for heading, paths in (("Calls may only read:", layout.read_only), ("Calls may read and write:", layout.writable)):
        if paths:
            yield _list(heading, [show_path(path) for path in paths])


def _describe_files(layout: Layout, project: Project) -> Iterator[str]:
    """Describe the shared files. The notices of the code cover those that belong to it."""
    listing = Listing(layout, layout.shared)
    check_size(sum(stamp.size_bytes for stamp in listing.stamps.values()))
    withheld = listing.withheld | check_files(listing.stamps, layout.shared, list_secrets())
    sizes = {
        path: stamp.size_bytes
        for path, stamp in sorted(listing.stamps.items())
        if stamp is not DIRECTORY and path not in withheld
    }
    lines = [f"{show_path(path)} ({format_bytes(size_bytes)})" for path, size_bytes in sizes.items()]
    lines += [f"{show_path(path)} (does not exist yet)" for path in layout.shared if not os.path.exists(path)]
    yield _list(f"{number_of(len(sizes), 'shared file', grouped=True)} ({format_bytes(sum(sizes.values()))}):", lines)
    code = set(project.files.values())
    others = {Path(path): reason for path, reason in withheld.items() if Path(path) not in code}
    yield from describe_withheld(others, len(others))


def _describe_inherited(named: Sequence[str]) -> Iterator[str]:
    """Name the variables that hosts get. Whether one runs calls in place is known only once it has connected."""
    portable = list_portable(os.environ).keys()
    for heading, names in (
        ("Environment variables that all hosts get:", os.environ.keys() & named),
        ("Environment variables that added hosts get:", portable - named),
        ("Hosts that run calls in place get those, and:", list_inheritable(os.environ).keys() - portable - {*named}),
        ("Secrets stay here, and so do these, which may be secret:", {*list_doubtful(os.environ)} - {*named}),
    ):
        if names:
            yield wrap_notice(f"{heading}\n\t{escape_line(', '.join(sorted(names)))}")


def _describe_variables(layout: Layout, named: Sequence[str], main: Module, project: Project) -> Iterator[str]:
    """Describe what would happen to the variables of each dotenv file, if the program loaded it."""
    script_words = list_words(ast.unparse(main.parse()))
    settings = list_settings(main.file, *project.files.values())
    for file in dict.fromkeys(one.file for one in settings if is_dotenv(one.file)):
        values = {one.name: one.value for one in settings if one.file == file}
        variables = Variables(list_variables(named, values), named, layout.shared, settings, SecretCheck(named))
        variables.add_words(project.list_words())
        fates = dict.fromkeys(values, "stays here") | dict.fromkeys(variables.sent, "is sent")
        fates |= dict.fromkeys(variables.add_words(script_words), "is sent if the code of a call names it")
        lines = [f"{name} {fate}" for name, fate in sorted(fates.items())]
        yield _list(f"Environment variables, if the program loads {show_path(file)}:", lines)


def _list(heading: str, lines: Sequence[str]) -> str:
    return format_list(heading, lines, len(lines))
