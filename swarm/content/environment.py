"""What a worker reports about the environment in which sent code ran."""

from __future__ import annotations

import enum
import sys
import zlib
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from swarm.content.file_uses import TaskUses

#: The versions of Python on which sent code can run.
PYTHONS: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
OWN_PYTHON: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
#: A worker has such a label for each version that it has, or may download.
PYTHON_LABEL_PREFIX: Final = "python:"
#: The limits on one report. With an exception and some output, it must fit ``MAX_REPORT_BYTES``.
MAX_OBSERVATIONS: Final = 500
MAX_OBSERVED_BYTES: Final = 12_000
MAX_NAME_CHARS: Final = 500
MAX_DOUBTS: Final = 100
#: In ``Supervision.first_calls``, this stands for a call of an earlier task.
EARLIER_CALL: Final = -1
#: A reported path is absolute, begins with one of these, or is relative to the code's directory.
HOME: Final = "~"
TEMPORARY: Final = "$TMPDIR"
#: The name of that directory in a sandbox, below ``/tmp``.
TEMPORARY_NAME: Final = "swarm-tmp"
#: The name of a missing program, if the worker could not determine it.
UNKNOWN_PROGRAM: Final = "*"

#: It tells the processes of a host which inherited variables they lack, as a list in JSON.
DOUBTFUL_VARIABLE: Final = "SWARM_DOUBTFUL_VARIABLES"
GPU_VARIABLE: Final = "CUDA_VISIBLE_DEVICES"
#: The environment variable that names a call's checkpoint.
CHECKPOINT_VARIABLE: Final = "SWARM_CHECKPOINT"
#: Each of these libraries otherwise starts a thread for every core of the machine, in every process.
THREAD_VARIABLES: Final = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "RAYON_NUM_THREADS",
    "POLARS_MAX_THREADS",
)
#: These libraries otherwise try to report their use, or to look for updates. A closed network would make that a gap.
TELEMETRY_VARIABLES: Final = {
    "ANONYMIZED_TELEMETRY": "False",  # Chroma
    "DO_NOT_TRACK": "true",  # a convention of several libraries
    "HAYSTACK_TELEMETRY_ENABLED": "False",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "MLFLOW_DISABLE_TELEMETRY": "true",
    "NO_ALBUMENTATIONS_UPDATE": "1",
    "ORT_DISABLE_TELEMETRY": "1",  # ONNX Runtime
    "SCARF_NO_ANALYTICS": "true",
}
#: Workers set their own.
MACHINE_VARIABLES: Final = frozenset({"HOME", "PATH", "PWD", "TMPDIR", GPU_VARIABLE, *THREAD_VARIABLES})
#: The directories of a worker's own programs.
SYSTEM_PATH: Final = ("/usr/local/bin", "/usr/bin", "/bin")

PythonVersion = Annotated[str, Meta(pattern=r"\A\d\.\d{1,2}\Z")]


class Kind(enum.StrEnum):
    """What an observation's name is."""

    #: These were looked for and not found.
    MODULE = "module"
    METADATA = "metadata"
    PATH = "path"
    PROGRAM = "program"
    #: A program of the worker's system that a command has named. The caller may have another one, from conda.
    SYSTEM_PROGRAM = "system_program"
    #: A compiled module that was found, but could not be loaded.
    EXTENSION = "extension"
    #: A path in a hidden or a temporary directory that a library has not found. It can only explain a failure.
    CACHE = "cache"
    #: A missing directory in which a call tried to create a file. It is also reported as a path.
    DESTINATION = "destination"
    #: A glob pattern for files that were listed. The caller may have more of them.
    PATTERN = "pattern"
    #: A group of entry points that was listed.
    PLUGINS = "plugins"
    #: An environment variable that was read, as ``stamp_variable`` describes it, or a prefix followed by ``*``.
    VARIABLE = "variable"
    #: A variable that was looked for, and that the caller has withheld, as ``stamp_variable`` describes it.
    WITHHELD = "withheld"
    #: All variables were copied while some were withheld. The name is the package that did so, or ``subprocess``.
    ALL_VARIABLES = "all_variables"
    #: A file that a call has left on the worker.
    WRITTEN = "written"
    #: A path that a call could not create, change or remove.
    READ_ONLY = "read_only"
    #: A ``host:port`` or a host that a call could not reach, because its sandbox has no network.
    NETWORK = "network"
    #: A shared path that exists only with another letter case or Unicode normalization.
    SPELLING = "spelling"
    #: The place where a call has looked up a user or a group.
    ACCOUNT = "account"
    #: A function that a call has registered with ``multiprocessing.util.Finalize``, for the exit of its process.
    FINALIZER = "finalizer"
    #: A shared path of which a call has used or set an attribute that does not travel, such as ``st_ctime``.
    ATTRIBUTES = "attributes"
    #: The name of a file or a directory that ``tempfile`` has created during this task, and that is gone again.
    REMOVED = "removed"
    #: A path that ``Pool.put`` has left out of a directory, and that a call has looked for.
    HIDDEN = "hidden"
    #: Only the supervisor reports the rest. This is a directory without files that a call has left on the worker.
    DIRECTORY = "directory"
    #: The reason why the record is incomplete.
    UNOBSERVED = "unobserved"
    #: These names begin with an identity (``apps.functions.identities``) and a space. The first is a local address
    #: to which a call has connected, and at which it does not listen itself.
    LISTENER = "listener"
    #: One of the host's own paths that a call has used. A slash and a stamp of its content may follow the identity.
    HOST_PATH = "host_path"
    #: A directory on the host's own disk, in which a call has left or changed a file.
    HOST_OUTPUT = "host_output"
    #: A temporary file that a call has left outside a sandbox.
    SCRATCH = "scratch"
    #: A path that the caller does not send to an added host, and one that has not arrived, each with the reason.
    REFUSED = "refused"
    UNFETCHED = "unfetched"
    #: Without a sandbox, a result or a returned file names the directory that stands for the caller's root.
    RELOCATED = "relocated"
    #: A file in ``__pycache__`` that a call has written other than by an import.
    BYTECODE = "bytecode"
    #: A temporary file that a call has not removed.
    LEFTOVER = "leftover"
    #: A directory of a snapshot whose mode a call may have copied.
    COPIED = "copied"


#: These are gaps whatever the caller's machine has, unless the call ran in place.
CERTAIN_KINDS: Final = frozenset(
    {Kind.ACCOUNT, Kind.ATTRIBUTES, Kind.FINALIZER, Kind.HIDDEN, Kind.READ_ONLY, Kind.WRITTEN}
)

#: A kind and a name. Later releases may add kinds.
Observation = tuple[Annotated[str, Meta(max_length=16)], Annotated[str, Meta(max_length=MAX_NAME_CHARS)]]


class Clearance(msgspec.Struct, frozen=True):
    """A caller's permission to stop a call before a lasting effect, and what need not stop it. See ``hash_finding``."""

    #: The findings that it has compared with its own machine, and that are no gaps.
    findings: frozenset[int] = frozenset()
    #: All of its variables. Only the user's own hosts learn those.
    variables: frozenset[int] | None = None
    #: The result of its ``identify_machine``.
    machine: str = ""
    #: Its directory for temporary files, once a call has left one. Calls on added hosts then use that.
    temporary: str = ""

    def may_have(self, variable: str) -> bool:
        return (
            self.variables is None or variable.endswith("*") or hash_finding(Kind.VARIABLE, variable) in self.variables
        )


class Supervision(msgspec.Struct, frozen=True, omit_defaults=True):
    """What only the supervisor can say about a task."""

    #: The calls from this index on have had no lasting effect.
    repeatable_from: int = 0
    #: The call after the last result was stopped before its first lasting effect.
    is_stopped: bool = False
    #: The findings that would stop a call, because the task's ``Clearance`` lacks them.
    doubts: Annotated[tuple[int, ...], Meta(max_length=MAX_DOUBTS)] = ()
    #: The index of the first call that each observation concerns. Without these, all concern call 0.
    first_calls: Annotated[tuple[int, ...], Meta(max_length=MAX_OBSERVATIONS)] = ()


class EnvironmentReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A process's version of Python, and what it has observed since its last report.

    A process then repeats what it has lacked before, as far as there is room.
    """

    python: PythonVersion
    observations: Annotated[tuple[Observation, ...], Meta(max_length=MAX_OBSERVATIONS)] = ()
    #: There were more observations than a report can hold.
    is_partial: bool = False
    #: The CRC-32 of the first shared paths that calls have tried to read. A listed directory ends with a slash.
    read_files: Annotated[tuple[int, ...], Meta(max_length=MAX_OBSERVATIONS)] = ()
    #: It has used the caller's own files. Only the workers of ``swarm python --on`` do that.
    is_in_place: bool = False
    #: The shared files on which each call depends. Without this, it may depend on any.
    uses: TaskUses | None = None
    supervision: Supervision | None = None

    def find_certain_gap(self) -> Observation | None:
        """Return an observation that voids all of a task's calls, and needs no comparison with the caller's machine."""
        first_calls = dict(enumerate(self.supervision.first_calls)) if self.supervision else {}
        for index, (kind, name) in enumerate(self.observations):
            if kind in CERTAIN_KINDS and first_calls.get(index, 0) <= 0 and not self.is_in_place:
                return kind, name
        return None


def hash_finding(kind: Kind, name: str) -> int:
    return zlib.crc32(f"{kind} {name}".encode(errors="replace"))


def stamp_variable(name: str, value: str | None) -> str:
    """Return the name of an environment variable with a checksum of its value, if it is set."""
    return f"{name}={'' if value is None else zlib.crc32(value.encode(errors='replace'))}"
