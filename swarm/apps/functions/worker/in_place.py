"""The worker's end of a child that runs calls in place. See ``swarm.apps.functions.in_place``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path, PurePath
from typing import Final

import msgspec

from swarm.apps.functions.in_place import IN_PLACE_VARIABLE
from swarm.apps.functions.interpreter import Interpreter
from swarm.apps.functions.worker.environments import Environment
from swarm.apps.functions.worker.process import GuestProcess
from swarm.apps.functions.worker.pythons import list_runtime
from swarm.apps.functions.worker.relay import RelayCapture
from swarm.content.call_reports import decode_report, encode_report
from swarm.content.environment import OWN_PYTHON, EnvironmentReport
from swarm.content.layout import LAYOUT_FILE, Layout
from swarm.executors.base import TaskFailed
from swarm.model import Reason


class Program(msgspec.Struct, frozen=True):
    """The program whose files this host shares.

    Attributes:
        python: The program's interpreter, which has the same version as the worker's.
        variables: The environment of its calls.
        paths: The paths that this host has been seen to share with the program's.
        records: The file to which calls append their records.
    """

    python: str
    variables: dict[str, str]
    paths: list[str]
    records: str


def read_program(agent: Path) -> Program | None:
    """Return the program that an agent has described in its directory, if calls run in place."""
    path = agent / "in-place.json"
    if not path.exists():
        return None
    return msgspec.convert(json.loads(path.read_bytes()), Program)  # msgspec refuses text that is not UTF-8


def read_inherited(agent: Path | None) -> dict[str, str]:
    """Return the program's variables for calls that do not run in place. Only an added host has any."""
    if agent is None or not (agent / "variables.json").exists():
        return {}
    return dict(json.loads((agent / "variables.json").read_bytes()))


def forbid_repetition(failure: TaskFailed) -> None:
    """Keep the root and the caller from repeating calls that have started, because their effects remain."""
    if failure.reason not in (Reason.CRASHED, Reason.EXECUTOR_ERROR, Reason.RUN_TOO_LONG):
        return
    failure.retryable = False
    report = decode_report(failure.report)
    if report.environment is None:  # the process has ended without its own report
        environment = EnvironmentReport(OWN_PYTHON, is_in_place=True)
        failure.report = encode_report(report.error, report.output, environment=environment)


class InPlaceProcess(GuestProcess):
    """A child with the program's own interpreter and variables."""

    def __init__(
        self,
        program: Program,
        layout: Layout,
        directory: Path,
        variables: Mapping[str, str],
        capture: RelayCapture | None,
    ) -> None:
        self._program: Final = program
        (directory / LAYOUT_FILE).write_bytes(layout.encode())
        paths = json.dumps([program.paths, program.records])
        super().__init__(directory, None, {**variables, IN_PLACE_VARIABLE: paths}, capture)

    def _lay_out(self, _environment: Environment | None) -> tuple[PurePath, Interpreter, Mapping[str, str]]:
        runtime = self._own_directory / "runtime"  # the worker's other packages must stay out of the program's sight
        runtime.mkdir()
        for source in list_runtime():
            (runtime / source.name).symlink_to(source)
        return self._own_directory, Interpreter((self._program.python,), (str(runtime),)), self._program.variables

    def prepare_directory(self) -> None:
        """Return no directory for a call. Its temporary files stay, as they would in a standard pool."""
