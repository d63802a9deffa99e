"""Every reason for which calls stay on this machine. ``routing`` acts on them.

The notices and ``docs/reference/obstacles.md`` are made from these records, so a new reason needs no other text.
"""

from __future__ import annotations

import os
from typing import Final, NamedTuple

from swarm.apps.functions.pool.notices import choose_shared_path, may_share
from swarm.apps.functions.stray_paths import STRAY_HINT
from swarm.apps.programs.notices import LOCAL_HINT, NOTICES, VARIABLE_HINT
from swarm.content.environment import TEMPORARY, Kind
from swarm.content.locales import DEFAULT_LOCALE
from swarm.errors import SwarmError

#: The kind of the obstacles whose cause is something that the whole pool uses, such as "a lock".
USED: Final = "used"


class Obstacle(NamedTuple):
    """A reason why workers do not get a call, or why a worker's attempt does not count.

    Attributes:
        kind: Obstacles of one kind count as the same failure. Without one, nothing is reported.
        cause: Completes "runs on this machine, because". Details follow on further lines.
        remedy: What would let workers help.
        is_final: No worker will ever serve the function.
        is_repaired: Workers may try again at once.
        is_conflict: It counts only while the own lane runs calls too.
        spoils_others: The function's other attempts cannot be relied on either.
        is_doubt: It is only a suspicion, so a call that cannot move keeps its result.
        loses_output: A file of the attempt has not reached this machine.
        options: The words for ``swarm python --on`` that remove it.
        needs_trust: ``swarm hosts add`` removes it.
        may_disclose: Its options send a withheld file, and name all other paths that calls then need.
    """

    kind: str | None
    cause: str = ""
    remedy: str = ""
    is_final: bool = False
    is_repaired: bool = False
    is_conflict: bool = False
    spoils_others: bool = False
    is_doubt: bool = False
    loses_output: bool = False
    options: tuple[str, ...] = ()
    needs_trust: bool = False
    may_disclose: bool = False

    def about(self, *details: object) -> Obstacle:
        """Return a copy whose placeholders are filled in."""
        options = tuple(word.format(*details) for word in self.options)
        return self._replace(cause=self.cause.format(*details), remedy=self.remedy.format(*details), options=options)

    @property
    def clause(self) -> str:
        return f"its pool uses {self.cause}" if self.kind == USED else self.cause

    @property
    def headline(self) -> str:
        """The clause without the details on its further lines."""
        return self.clause.partition("\n")[0].removesuffix(", such as:").removesuffix(":")

    @property
    def details(self) -> str:
        """The clause as the end of a sentence, followed by the remedy."""
        ending = "" if "\n" in self.cause else "."
        return f"{self.clause}{ending}\n{self.remedy}".rstrip()

    def explain(self, subject: str) -> str:
        """Return the notice for a subject such as "A call of f()"."""
        return f"{subject} runs on this machine, because {self.details}"


#: The call runs here, and there is nothing to tell the user.
SILENT: Final = Obstacle(None)
#: The attempt's process may have cached what an earlier call has missed.
TAINTED: Final = Obstacle(None, is_repaired=True)


class NeedsThisMachine(Exception):
    """Calls must be left to the own lane. The message is the cause of the ``obstacle``."""

    def __init__(self, obstacle: Obstacle = SILENT) -> None:
        super().__init__(obstacle)
        self.obstacle: Final = obstacle

    def __str__(self) -> str:
        return self.obstacle.cause


_USE_RESULTS: Final = "To let workers help, exchange data only through arguments and results."
_USE_ARGUMENT: Final = "Pass the value as an argument."
_USE_INITIALIZER: Final = "Set it in the pool's initializer."
_USE_VARIABLE: Final = "Let calls read it from a variable, and send that with --env NAME."
_USE_SHARED_DISK: Final = (
    "To let that host help, use a directory that both machines see, or a relative path that you share. "
    "For temporary files, set TMPDIR to one."
)
DISCLOSURE_CONDITION: Final = "If these paths hold no secret (check with --dry-run)"
_MOVE_CLASS: Final = "Move the class into a module."

# What the program uses. These are found before a call is sent.
DISK_CACHE: Final = Obstacle(USED, "a joblib.Memory cache", "Use the cache in the program, outside the calls.")
PIPE: Final = Obstacle(USED, "a pipe", _USE_RESULTS)
MANAGER: Final = Obstacle(
    USED, "a manager", f"{_USE_RESULTS}\nIf a library has created the manager, workers cannot help."
)
QUEUE: Final = Obstacle(USED, "a queue", _USE_RESULTS)
LOCK: Final = Obstacle(USED, "a lock", _USE_RESULTS)
SHARED_MEMORY: Final = Obstacle(USED, "shared memory", _USE_RESULTS)
OPEN_FILE: Final = Obstacle(USED, "an open file or socket", "Open it in the call.")
PYTHON_OPTION: Final = Obstacle(
    USED, "an option of Python that workers lack ({})", "Run the program without it.", is_doubt=True
)
MACHINE_VARIABLE: Final = Obstacle(
    USED,
    "a variable that the program has changed, but that workers set themselves ({})",
    "If calls do not need it, set it before the program starts. Otherwise, send it with --env NAME, and share the "
    "directories that it names.",
)
OWN_SOURCE: Final = Obstacle(
    USED,
    "inspect.getsource(), but workers lack the source of the main module",
    "Move the inspected code into a module.",
)
PROCESS_NAME: Final = Obstacle(USED, "{}, which does not number workers' processes", "Pass each call a number instead.")
SEEDED_GENERATOR: Final = Obstacle(USED, "a generator whose seed workers do not get ({})", "Give each call a seed.")
ENCODING: Final = Obstacle(USED, "another default encoding than UTF-8 ({})", "Set PYTHONUTF8=1.", is_doubt=True)
EDITED_MODULE: Final = Obstacle(USED, "a module that has been edited since its import ({})", "Start the program again.")
UNSENT_MODULE: Final = Obstacle(
    USED, "a module that is not sent ({})", "To see why, and how to send it, use: swarm python --dry-run"
)
UNCHECKED_CODE: Final = Obstacle(USED, "code that cannot be checked ({})", is_doubt=True)
SINGLE_PROCESS: Final = Obstacle(USED, "one process, which keeps state between calls ({})", _USE_ARGUMENT)
FILLED_CACHE: Final = Obstacle(
    USED, "cached results that workers lack ({0})", "Call {0}.cache_clear() before creating the pool.", is_doubt=True
)
ARRAY_VIEW: Final = Obstacle(
    USED,
    "an array that calls change, and that shares its memory with another global ({})",
    "Take the view in the call.",
)
DIVERGING_GLOBAL: Final = Obstacle(
    USED, "a global that new interpreters may have with another value ({})", _USE_ARGUMENT
)
ASSIGNED_GLOBAL: Final = Obstacle(USED, "a global that earlier calls have assigned ({})", _USE_INITIALIZER)
BATCH_GLOBAL: Final = Obstacle(
    USED, "an initializer, and a global that joblib's calls change ({})", "Return the value instead."
)
CHANGED_GLOBAL: Final = Obstacle(USED, "a global that has changed since the pool was created ({})", _USE_ARGUMENT)
SECRET_GLOBAL: Final = Obstacle(USED, "a global that may be secret ({})", _USE_VARIABLE)
UNPICKLABLE_GLOBAL: Final = Obstacle(
    USED, "a global that cannot be pickled ({})", "Create it in the pool's initializer."
)
REDEFINED_CLASS: Final = Obstacle(
    USED, "a global that cannot be pickled, and refers to a class of earlier calls ({})", _MOVE_CLASS
)
FREED_DEFINITION: Final = Obstacle(USED, "a function or class that the program has deleted since the pool was created")
FAILED_PICKLING: Final = Obstacle(
    USED,
    "a value whose pickling crashes, hangs or needs too much memory",
    "To let workers help, create it in the pool's initializer.",
)
UNPICKLABLE_INITIALIZER: Final = Obstacle(
    USED, "an initializer that cannot be pickled ({})", "Let the initializer create such objects itself."
)
CLASS_HOOK: Final = Obstacle(
    USED, "a class of the main module with its own metaclass or __init_subclass__", _MOVE_CLASS
)
LIBRARY_CLASS: Final = Obstacle(
    USED,
    "a class of the main module that a library builds or registers ({0})",
    "To let workers help, move {0} to a module, and import it from there.",
)
UNCOPIED_ENUM: Final = Obstacle(USED, "an enum whose members cannot be copied ({})", _MOVE_CLASS)
REDUCER: Final = Obstacle(
    USED, "a reducer that is registered with ForkingPickler ({})", "Give the class a __reduce__ method instead."
)
SIGNAL_HANDLER: Final = Obstacle(USED, "a signal handler that cannot be sent ({})", _USE_INITIALIZER)
LIBRARY_OPTION: Final = Obstacle(USED, "an option of {} that cannot be sent ({})", _USE_INITIALIZER)
UNCOMPARED_SETTING: Final = Obstacle(
    USED, "a setting that cannot be compared with its default ({})", _USE_INITIALIZER, is_doubt=True
)
DIVERGING_SETTING: Final = Obstacle(
    USED, "a setting that new interpreters may have with another value ({})", _USE_INITIALIZER, is_doubt=True
)
UNSENDABLE_SETTING: Final = Obstacle(USED, "a setting that cannot be sent ({})", _USE_INITIALIZER)
SETTER: Final = Obstacle(USED, "a setter whose effect cannot be sent ({})", "Call it in the pool's initializer.")
SECRET_SETTING: Final = Obstacle(USED, "a setting that may be secret ({})", _USE_VARIABLE)
REGISTRATION: Final = Obstacle(
    USED, "a registration that cannot be sent ({})", "Register it in the pool's initializer."
)
CLASS_SETUP: Final = Obstacle(
    USED, "an object whose class would lack an attribute on workers ({})", "Create that object in the call."
)

# What the pool or its swarm is.
UNSENDABLE: Final = Obstacle("unsendable", "workers cannot help:\n\t{}")
MISSING_PYTHON: Final = Obstacle(
    "python", "no worker can get Python {}", "Run your program with a version that they have."
)
FULL_ROOT: Final = Obstacle(
    "disk",
    "the arguments and results that --on keeps on this disk have reached their limit",
    "To raise it, set SWARM_JOURNAL_MB.",
)
ONE_PROCESS: Final = Obstacle("pool", "it has one process, which runs its calls in order", "Give it more processes.")
POOL_SUBCLASS: Final = Obstacle("pool", "{} is a subclass of {}", "Use the library's own class.")
START_METHOD: Final = Obstacle("pool", "it starts its processes with {}", "Use its default start method.")
DILL_SETTING: Final = Obstacle("pool", "it uses dill's setting {}", "Keep that setting's default.")
LOKY_REDUCERS: Final = Obstacle("pool", "it has its own reducers", "Give the classes __reduce__ methods instead.")
LOKY_INITIALIZER: Final = Obstacle(
    "pool", "it has an initializer", "Use concurrent.futures.ProcessPoolExecutor instead."
)

# What a worker's attempt has lacked. See also ``describe_difference``.
NETWORK: Final = Obstacle(
    Kind.NETWORK,
    "it needs the network{}",
    "If calls work without it, add --accept-gaps, or accept_gaps=True.\n"
    "Otherwise, workers' owners can start them with --grant network. With --on, add that option yourself.",
    options=("--grant", "network"),
)
LOCAL_SERVER: Final = Obstacle(
    Kind.LISTENER,
    "it connected to a server that only this machine has:\n  {}",
    "To let workers help, use an address that they can reach. A sandbox also needs --grant network.",
)
LISTED_DIRECTORY: Final = Obstacle(
    Kind.PATH,
    "it listed the working directory, which has files that are not shared, such as:\n  {}",
    "To share them all, add --read . before the script's name, or read=['.'].",
    options=("--read", "."),
    needs_trust=True,
)
WITHHELD_FILE: Final = Obstacle(
    Kind.PATH,
    "it looked for a file that is not sent with its directory:\n  {0}",
    "If it holds no secret, name it by itself with --read or --files.",
)
PRIVATE_FILE: Final = Obstacle(
    Kind.REFUSED,
    "it needs a file that added hosts do not get:\n\t{0}: {1}",
    "If it holds no secret, name it with --read or --files, beside the other paths that calls use.",
)
UNFETCHED_FILE: Final = Obstacle(Kind.UNFETCHED, "a file did not reach its host:\n\t{}")
CHANGED_INPUT: Final = Obstacle(
    "input",
    "it used a file that changed before its result arrived:\n  {}",
    "Write that file before submitting the call.",
)
RELOCATED_PATH: Final = Obstacle(
    Kind.RELOCATED,
    "it returned an absolute path in a {}, which differs on a host without a sandbox",
    STRAY_HINT,
)
ABSOLUTE_PATH: Final = Obstacle(Kind.RELOCATED, "it needs a host with a sandbox:\n\t{}", STRAY_HINT)
WRITTEN_BYTECODE: Final = Obstacle(
    Kind.BYTECODE, "it wrote bytecode, which stays on its worker:\n  {}", loses_output=True
)
OTHER_COPY: Final = Obstacle(
    Kind.PATH, "it used its host's own copy of a path, which differs from yours:\n  {}", _USE_SHARED_DISK
)
HOST_ONLY: Final = Obstacle(Kind.HOST_PATH, "it found a path that only its host has:\n  {}", _USE_SHARED_DISK)
NEEDLESS_STOPS: Final = Obstacle(
    "stops",
    "its calls keep looking for other unshared paths, and a host must start each again after this machine's check",
    _USE_SHARED_DISK,
    is_final=True,
)
HOST_OUTPUT: Final = Obstacle(
    Kind.WRITTEN, "it tried to write on its host's own disk, in:\n  {}", _USE_SHARED_DISK, loses_output=True
)
INCOMPLETE_RECORD: Final = Obstacle(Kind.UNOBSERVED, "it could not be observed completely:\n\t{}", is_doubt=True)
WITHHELD_VARIABLE: Final = Obstacle(
    "withheld", "it needs the variable {}", VARIABLE_HINT, is_final=True, options=("--env", "{}")
)
LIBRARY_CACHE: Final = Obstacle(
    Kind.CACHE, "it looked for files in a cache that only this machine has:\n  {0}", "To share it, use:\n  {1} …"
)
MISSING_MODULE: Final = Obstacle(
    Kind.MODULE, "a worker lacks one of its modules:\n\t{}", "Import it by name in the function."
)
MISSING_LOCALE: Final = Obstacle(
    "locale",
    "it uses the locale {}, which its host lacks",
    "Ask the host's administrator to install it. If sorting and formats need not follow your locale, "
    f"start the program with LC_ALL={DEFAULT_LOCALE}.",
)
MISSING_PACKAGE: Final = Obstacle("package", "it uses {}, which workers cannot install", is_final=True)
UNSENT_PACKAGE: Final = Obstacle(
    "package", "it ran without packages that you have:\n  {}", "Import them by name in the function."
)
PARTIAL_REPORT: Final = Obstacle("partial", "it looked for too many things that its worker lacks", is_doubt=True)
NO_ROOM: Final = Obstacle(
    "room", "no worker has room for it:\n\t{}", "Share fewer files, or raise the workers' --max-disk."
)
FAILED_SETUP: Final = Obstacle("setup", "a worker could not set it up:\n\t{}", is_final=True)
WORKER_ERROR: Final = Obstacle("error", "it failed on a worker:\n\t{}")
UNCONFIRMED_ERROR: Final = Obstacle(
    "unconfirmed",
    "a call that succeeds here has failed on a worker:\n\t{}",
    "If calls need something that the program registers or sets, do that in the pool's initializer. "
    "If they fail at random, catch the exception in the function.",
    is_final=True,
)

# What a worker has returned.
UNSAFE_RESULT: Final = Obstacle("result", "a worker cannot return its result:\n\t{}", needs_trust=True)
TEMPORARY_RESULT: Final = Obstacle(
    "temporary",
    "its result names a temporary file",
    "To let workers help, set TMPDIR to a directory that you share with --files.",
)
TEMPORARY_LEFTOVER: Final = Obstacle(
    TEMPORARY_RESULT.kind,
    "it left a temporary file on its worker:\n  {}",
    f"Remove it in the call if it is not an output. {TEMPORARY_RESULT.remedy}",
    is_doubt=True,
)
CHANGED_ARGUMENT: Final = Obstacle(
    "argument",
    "its chunk shares an object that a worker may have changed",
    "To let workers help, give each call its own copy, or pass a chunksize.",
)
RETURNED_ARGUMENT: Final = Obstacle(
    "argument",
    "its result may refer to an object that its chunk shares, and so cannot be compared with a worker's",
    "To let workers help, return a copy.",
    spoils_others=True,
)
LOST_OUTPUT: Final = Obstacle("files", "one of its outputs may not arrive", "Delete the file in the program.")
LOST_FILES: Final = Obstacle("files", "its files did not arrive:\n\t{}")
REFUSED_FILE: Final = Obstacle("files", "a worker may not change this file:\n  {}: {}", needs_trust=True)
DIFFERENT_RESULT: Final = Obstacle(
    "difference",
    "it gives different results on workers:\n  {} is\n    here:        {}\n    on a worker: {}",
    "If calls list a directory, sort the names, because each disk has its own order. Otherwise, look for a program, "
    "a system file or a variable that differs. To send a variable, use --env NAME.",
    spoils_others=True,
)
REPEATED_CHANGE: Final = Obstacle(
    "conflict",
    "several calls made the same change to a file, without seeing each other's:\n  {}",
    "Do not count, lock or claim work through files.",
    spoils_others=True,
)
REPLACED_OPEN_FILE: Final = Obstacle(
    "files", "a call replaces a file that a process here has open:\n  {}", "Open it after the call has finished."
)
FILE_IN_USE: Final = Obstacle(
    "in use",
    "it uses a file that a process here has locked, or has open for writing:\n  {}",
    "Close that file before submitting the call. If it is only read, open it read-only everywhere.",
)
UNNAMED_FILE: Final = Obstacle(
    "unnamed",
    "it changes an existing file that its arguments do not name:\n  {}",
    "If several calls write to that file, return the data and write it in the program, or use logging. "
    "Otherwise, pass the path as an argument.",
)
LOST_ACCESS: Final = Obstacle("files", "it replaces a file whose group or ACL cannot be kept:\n  {}")
LINKED_FILE: Final = Obstacle("files", "it uses a file with several hard links, which are copies on workers:\n  {}")
WIDENED_MODE: Final = Obstacle(
    "files", "it gives others access to a file, which its worker may not do:\n  {}", "Set the mode in the program."
)
COPIED_PRIVATE: Final = Obstacle(
    Kind.COPIED, "it copies a private directory, whose mode its worker lacks:\n  {}", "Copy it in the program."
)
CHANGED_FILE: Final = Obstacle(
    "conflict",
    "another call or the program has also changed its file:\n  {}",
    "Let each call write its own file.",
    spoils_others=True,
)
UPDATED_FILE: Final = Obstacle(
    "files",
    "it updates a file that a call here may be updating:\n  {}",
    "Let each call write its own file.",
    is_conflict=True,
)


def describe_difference(kind: Kind, name: str, *, is_in_place: bool = False) -> Obstacle:
    """Return the obstacle for a worker's observation. ``swarm.Pool`` warns of those too, and so it has their texts."""
    cause, remedy = NOTICES.describe_difference(kind, name)
    loses_output = kind in (Kind.DESTINATION, Kind.READ_ONLY, Kind.WRITTEN)
    options: tuple[str, ...] = ()
    if is_in_place and (loses_output or kind is Kind.PATH):
        remedy = _USE_SHARED_DISK
    elif name.startswith(TEMPORARY):  # no option can name that path
        return Obstacle(kind, cause, remedy, loses_output=loses_output, needs_trust=True)
    elif (loses_output or kind is Kind.PATH) and may_share(name):
        options = ("--files" if loses_output else "--read", os.path.expanduser(choose_shared_path(name)))
    elif kind is Kind.VARIABLE:
        options = ("--env", name)
    return Obstacle(kind, cause, remedy, loses_output=loses_output, options=options, needs_trust=bool(options))


def describe_error(error: BaseException) -> Obstacle:
    """Return the obstacle for an exception that has kept calls from being sent."""
    if isinstance(error, NeedsThisMachine):
        return error.obstacle
    if not isinstance(error, SwarmError):
        return UNSENDABLE.about(repr(error))
    lines = f"{error}\n{error.hint or ''}".splitlines()
    return UNSENDABLE.about("\n\t".join(line for line in lines if line and line != LOCAL_HINT))
