"""The values of ``--on`` and ``--with-local``. ``swarm python`` reads them at every start, so keep the imports fast."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from swarm.errors import ConfigurationError

ON_VARIABLE: Final = "SWARM_ON"
MAX_WORKERS: Final = 256
#: The programs that queue a command. They affect only defaults and messages, so any other scheduler works too.
_SCHEDULERS: Final = frozenset({"bsub", "condor_submit", "flux", "oarsub", "qrsh", "qsub", "srun"})
_EXAMPLE: Final = "examples: --on lab1,lab2   --on '4*ssh login srun -c8'"
WITH_LOCAL_VARIABLE: Final = "SWARM_WITH_LOCAL"


class Place(NamedTuple):
    """A host's name or a command, and the number of workers to start with it."""

    text: str
    workers: int = 1

    @property
    def words(self) -> list[str]:
        """The command that starts ``sh`` when that is added."""
        import shlex

        return shlex.split(self.text) if " " in self.text or self.text == "srun" else ["ssh", self.text]

    @property
    def programs(self) -> set[str]:
        """The words of its command that may name programs, without their directories."""
        return {os.path.basename(part) for word in self.words for part in word.split()}

    @property
    def is_queued(self) -> bool:
        return not self.programs.isdisjoint(_SCHEDULERS)

    @property
    def is_queued_here(self) -> bool:
        """Whether this machine submits a batch job, and is therefore a login node."""
        return self.is_queued and not any(program.endswith("ssh") for program in self.programs)


def add_srun_defaults(words: list[str], options: Sequence[str]) -> list[str]:
    """Let srun start one task. The user's own options come later, and so take precedence."""
    for index, word in enumerate(words, 1):
        if os.path.basename(word) == "srun":
            return [*words[:index], "--ntasks=1", *options, *words[index:]]
    return words


def resolve_places(values: str | Iterable[str] | None) -> tuple[Place, ...]:
    """Return the places of some values, or else of the variable, in which a semicolon separates values.

    Raises:
        ConfigurationError: A value is invalid.
    """
    if values is None:
        values = filter(str.strip, os.environ.get(ON_VARIABLE, "").split(";"))
    places: list[Place] = []
    for value in [values] if isinstance(values, str) else values:
        text = " ".join(value.split("\t")).strip()
        if " " in text and text.split()[0].endswith(","):
            raise ConfigurationError(f"--on {text}: a value with a space is a command", hint="omit the spaces")
        places += map(_parse_place, [text] if " " in text else text.split(","))
    if sum(place.workers for place in places) > MAX_WORKERS:
        raise ConfigurationError(f"--on can start at most {MAX_WORKERS} workers", hint="give each worker more cores")
    return tuple(places)


def _parse_place(text: str) -> Place:
    count, star, rest = text.partition("*")
    place = Place(rest.strip(), int(count)) if star and count.strip().isdecimal() else Place(text)
    if not place.text or place.text.startswith("-") or not place.workers:
        raise ConfigurationError(f"--on {text!r}: expected a host's name or a command", hint=_EXAMPLE)
    is_own_allocation = place.text == "srun" and "SLURM_JOB_ID" in os.environ
    if place.text in _SCHEDULERS and not is_own_allocation:
        hint = f"a command has a space, as in: --on '{place.text} -c8'"
        raise ConfigurationError(f"--on {text}: this would be taken for a host's name", hint=hint)
    if " " not in place.text and place.text.endswith(".py"):
        raise ConfigurationError(f"--on {text}: expected a host's name before the script", hint=_EXAMPLE)
    try:
        programs = place.programs
    except ValueError as exc:
        raise ConfigurationError(f"--on {text}: {str(exc).lower()}") from None
    if "srun" not in programs and not programs.isdisjoint({"salloc", "sbatch"}):
        hint = "use srun, which takes the same options"
        raise ConfigurationError(f"--on {text}: this would not connect to a shell on the job's node", hint=hint)
    return place


def resolve_with_local(choice: bool | None, places: Sequence[Place] = ()) -> bool | None:
    """Return an explicit choice, or else True if the variable is on. Turning it off does not mean ``--no-local``.

    With the places of ``--on``, this machine takes part unless it is a cluster's login node.
    """
    if choice is not None:
        return choice
    if places:
        return not any(place.is_queued_here for place in places)
    text = os.environ.get(WITH_LOCAL_VARIABLE, "").strip()
    if text.lower() in ("1", "true", "yes"):
        return True
    if text.lower() in ("", "0", "false", "no"):
        return None
    raise ConfigurationError(f"{WITH_LOCAL_VARIABLE} must be 1, true, yes, 0, false or no, not {text!r}")
