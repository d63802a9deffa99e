"""The start of the broker and the program. The program takes over this process, and so its signals and exit code.

Every program waits for this module, so it imports the slow ones only for the options that need them.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from swarm.apps.programs.hosts.client import Hub, get_own_installation, listen_privately
from swarm.apps.programs.hosts.places import ON_VARIABLE, WITH_LOCAL_VARIABLE, Place, resolve_places, resolve_with_local
from swarm.apps.programs.launcher.commands import allow_variables, has_flag, locate_command, read_command, split_flags
from swarm.apps.programs.launcher.interpreters import find_python, find_runtime
from swarm.client.login import has_login, uses_saved_login
from swarm.errors import ConfigurationError
from swarm.system.platform.pidfd import open_pidfd

_STARTUP_DIRECTORY: Final = os.path.join(os.path.dirname(__file__), "startup")
_PLACE_FLAGS: Final = frozenset({"--on", "--with-local", "--no-local"})


class _Program(NamedTuple):
    """An interpreter and its arguments.

    Attributes:
        flags: The options for Python in the first line of an installed command.
        name: What notices call it.
    """

    python: str
    arguments: Sequence[str]
    flags: Sequence[str] = ()
    name: str = "The program"


def launch_program(
    arguments: Sequence[str], options: Mapping[str, Any], *, is_local: bool, is_dry_run: bool = False
) -> NoReturn:
    """Run ``python`` with some arguments, or an installed command. ``options`` are keyword arguments for all pools."""
    started_at = time.monotonic()
    if is_local:
        os.environ.pop(WITH_LOCAL_VARIABLE, None)
        os.environ.pop(ON_VARIABLE, None)
        options = {**options, "on": (), "grant": ()}
    else:
        options = {"grant": (), **options, "on": options.get("on") or None}  # None leaves it to the variable
    budget_wei, places, needs_workers = _check_values(options)
    options = {**options, **_check_paths(options)}
    if not places:
        options["with_local"] = resolve_with_local(options["with_local"])
    program = _find_program(arguments)
    command = [program.python, *allow_variables(program.flags), *program.arguments]
    if not is_local and options["with_local"] is None:
        _note_misplaced_option(arguments, _PLACE_FLAGS - {"--on"} if places else _PLACE_FLAGS)
    launch: dict[str, Any] = {"options": options}
    launch["started_at"] = started_at
    launch |= _describe_command_line(arguments, command)
    launch["is_local"] = is_local
    launch["ignores_variables"] = has_flag(program.flags, "EI")  # as the commands of pipx do
    launch["installation"] = get_own_installation()
    has_root = not is_local and bool(places or has_login(os.environ))
    launch["login"] = {"is_local": not has_root, "has_saved_login": uses_saved_login(os.environ)}
    variables, launch["variables"] = _build_variables(
        command[1:], ignores_variables=launch["ignores_variables"], is_resumed=options["resume"]
    )
    with_local = resolve_with_local(options["with_local"], places)
    launch["may_run_plainly"] = not (is_dry_run or needs_workers or with_local is False)
    with _falling_back(program, is_allowed=launch["may_run_plainly"]):
        if has_flag(program.flags, "S"):
            raise ConfigurationError("it starts Python with -S, which keeps its pools from being replaced")
        launch["runtime"] = find_runtime(program.python)
        if not is_dry_run:
            if places:
                access = {"grants": options["grant"], "read": options["read"], "files": options["files"]}
                access["script_directory"] = _find_script_directory(program.arguments)
                access["is_resumed"] = options["resume"]
                launch["hub"] = Hub.start(places, command, launch["installation"], **access).directory
            is_dormant = any((not has_root, with_local, places))  # a private root takes longer than the broker
            launch["address"] = _start_broker(is_local=is_local, budget_wei=budget_wei, is_dormant=is_dormant)
    variables["SWARM_LAUNCH"] = json.dumps(launch)
    os.execve(program.python, command, variables)  # noqa: S606 -- the user's own command


def _describe_command_line(arguments: Sequence[str], command: Sequence[str]) -> dict[str, object]:
    """Return what the program needs to repeat the user's command. A variable has no room for all of its arguments."""
    first = len(command) - len(arguments)
    return {
        "words": sys.argv[2 : len(sys.argv) - len(arguments)],
        "first_argument": first,
        "renamed": {new: old for new, old in zip(command[first:], arguments, strict=True) if new != old},
    }


def _find_program(arguments: Sequence[str]) -> _Program:
    _, index = split_flags(arguments)
    if index is None or (path := locate_command(arguments[index])) is None:
        return _Program(find_python(), arguments)
    command = read_command(path)
    rest = [*arguments[:index], command.script, *arguments[index + 1 :]]
    return _Program(command.python, rest, command.flags, arguments[index])


@contextlib.contextmanager
def _falling_back(program: _Program, *, is_allowed: bool) -> Iterator[None]:
    """Run a program as under ``python`` if its preparation fails, provided that its calls may run here."""
    try:
        yield
    except (ConfigurationError, OSError) as exc:
        reason = str(exc)
        if isinstance(exc, OSError):
            reason = f"swarm python cannot prepare its files: {exc}"
        if not is_allowed:
            message = f"{program.name} cannot use workers, because {reason}"
            raise ConfigurationError(message, hint=getattr(exc, "hint", None)) from exc
        with contextlib.suppress(OSError):  # the standard error may be on the full disk too
            _notify(f"{program.name} runs as under python, because {reason.splitlines()[0].rstrip(':')}.")
        os.execv(program.python, [program.python, *program.flags, *program.arguments])  # noqa: S606 -- the user's own


def _note_misplaced_option(arguments: Sequence[str], flags: frozenset[str]) -> None:
    """Say so if an option that chooses machines follows a script which does not seem to have such an option."""
    _, index = split_flags(arguments)
    if index is None or not arguments[index].endswith(".py"):
        return
    script, *words = arguments[index:]
    for flag in sorted({word.partition("=")[0] for word in words} & flags):
        with contextlib.suppress(OSError), open(script, "rb") as file:
            if flag.encode() not in file.read():
                _notify(f"{flag} is passed to {script}. If it is for swarm python, put it first.")


def _notify(notice: str) -> None:
    from swarm.system.text.terminal import wrap_notice

    print(wrap_notice(notice), file=sys.stderr, flush=True)


def _find_script_directory(arguments: Sequence[str]) -> str:
    _, index = split_flags(arguments)
    return os.getcwd() if index is None else os.path.dirname(os.path.realpath(arguments[index]))


def _build_variables(
    arguments: Sequence[str], *, ignores_variables: bool, is_resumed: bool
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the variables with which Python starts, and those that the program gets back once it has started."""
    variables = dict(os.environ)
    names = {"PYTHONPATH"}
    if ignores_variables:
        names = {name for name in variables if name.startswith("PYTHON")} - {"PYTHONHASHSEED"}
    original = {name: variables.pop(name) for name in names if name in variables}
    python_path = None if ignores_variables else original.get("PYTHONPATH")
    variables["PYTHONPATH"] = os.pathsep.join(filter(None, (_STARTUP_DIRECTORY, python_path)))
    if not variables.get("PYTHONHASHSEED", "").isdecimal():  # workers can only be given a seed that is known
        variables["PYTHONHASHSEED"] = str(_choose_hash_seed(arguments, is_resumed=is_resumed))
    return variables, original


def _check_values(options: Mapping[str, Any]) -> tuple[int | None, tuple[Place, ...], bool]:
    """Check the options that have values other than paths. Return the budget, the places and ``needs_workers``."""
    if "SWARM_JOURNAL_MB" in os.environ:
        from swarm.system.process.retention import read_chosen_limit

        read_chosen_limit()
    if all(value in (None, True, False, ()) for name, value in options.items() if name not in ("files", "read", "on")):
        return None, resolve_places(options["on"]), False

    from swarm.apps.programs.options import parse_options

    parsed = parse_options(**options)
    return parsed.job.budget_wei, parsed.places, parsed.job.needs_workers


def _check_paths(options: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    """Return the absolute forms of the shared paths, because the program may change its directory."""
    if not options["files"] and not options["read"]:
        return {}

    from swarm.apps.programs.files.rules import check_overlap, check_paths

    paths = {"files": check_paths(options["files"]), "read": check_paths(options["read"], "--read")}
    check_overlap(**paths)
    return paths


def _choose_hash_seed(arguments: Sequence[str], *, is_resumed: bool) -> int:
    if is_resumed:
        from swarm.apps.programs.resuming.journal import read_hash_seed

        if (seed := read_hash_seed(os.getcwd(), arguments)) is not None:
            return seed
    return int.from_bytes(os.urandom(4)) or 1


def _start_broker(*, is_local: bool, budget_wei: int | None, is_dormant: bool) -> str:
    """Start the broker, and return its address. It is a grandchild, because the program may wait for its children.

    A dormant broker loads nothing until the first request.
    """
    pid = os.getpid()
    endings = _watch_process(pid)
    directory, listener = listen_privately("swarm-python", "broker")
    address = f"{directory}/broker"
    if child := os.fork():
        listener.close()
        os.waitpid(child, 0)
        return address
    os.setsid()
    if os.fork():
        os._exit(0)
    try:
        for descriptor in {0, 1} - {*endings, listener.fileno()}:
            os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
        if is_dormant and endings and _wait_for_any([*endings, listener.fileno()]) != [listener.fileno()]:
            _exit_broker(address)
        with _exiting_with_program(endings, address):
            import socket

            from swarm.system.process.fast_import import configure_process, import_lean

            configure_process()
            import_lean("swarm.apps.programs.launcher.broker")
            from swarm.apps.programs.launcher.broker import Broker
            from swarm.system.process.lazy import import_httpx

            import_httpx()  # while a private root starts

        Broker(is_local=is_local, budget_wei=budget_wei).run(socket.socket(fileno=listener.detach()), pid, endings)
    except Exception:  # noqa: BLE001 -- this process must not return to the command
        sys.excepthook(*sys.exc_info())
    finally:
        _exit_broker(address)


def _watch_process(pid: int) -> list[int]:
    """Return a descriptor that becomes readable when a process ends, unless the system has no such descriptors."""
    try:
        return [open_pidfd(pid)]
    except OSError:
        return []


def _wait_for_any(descriptors: Sequence[int]) -> list[int]:
    import select

    return select.select(descriptors, [], [])[0]


@contextlib.contextmanager
def _exiting_with_program(endings: Sequence[int], address: str) -> Iterator[None]:
    """Exit as soon as the program does, because a reader of its stderr also waits for the broker."""
    import threading

    done, finish = os.pipe()

    def watch() -> None:
        if done not in _wait_for_any([*endings, done]):
            _exit_broker(address)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        os.close(finish)
        thread.join()
        os.close(done)


def _exit_broker(address: str) -> NoReturn:
    with contextlib.suppress(OSError):
        os.unlink(address)
        os.rmdir(os.path.dirname(address))
    os._exit(0)
