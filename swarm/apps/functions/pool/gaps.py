"""The errors of calls whose result is known to be unreliable, because their worker differs from this program."""

from __future__ import annotations

import collections
from collections.abc import Iterable, Sequence
from typing import Final

from swarm.apps.functions.pool.notices import describe_action, get_remedy
from swarm.apps.functions.privacy.names import is_secret_path
from swarm.content.environment import EnvironmentReport, Kind
from swarm.errors import GapError
from swarm.system.text.counts import format_list
from swarm.system.text.terminal import escape_line, wrap_notice

#: The number of differences of one kind that an error names.
_MAX_NAMES: Final = 20
_UNSENT_PACKAGES: Final = (
    "ran without packages that could not be added:",
    "Import the packages in the function's module.",
)
_PRIVATE_REMEDY: Final = "Read private files first, and pass what calls need."


def build_gap_error(remedy: str, cause: str, names: Sequence[str] = ()) -> GapError:
    return _build_error([f"{remedy}\n{format_list(cause, names, _MAX_NAMES)}"])


def build_hidden_error(function: str, reports: Iterable[EnvironmentReport | None]) -> GapError | None:
    """Return the error of a call that has looked for a file which ``Pool.put`` has left out, or None."""
    names = [escape_line(name) for one in reports if one for kind, name in one.observations if kind == Kind.HIDDEN]
    if not names:
        return None
    if names[0].endswith("/"):
        remedy = (
            "Give the subprocess only files, and run it outside this directory, or put a copy without hidden files. "
            "For a repository's history, put a file from git bundle."
        )
        cause = f"{function}() gave a subprocess a directory whose hidden files are not sent:"
        return build_gap_error(remedy, cause, names)
    remedy = _PRIVATE_REMEDY if is_secret_path(names[0]) else "Pass the file by itself, with pool.put(path)."
    cause = f"{function}() looked for a hidden file, which is not sent with its directory:"
    return build_gap_error(remedy, cause, names)


def build_difference_error(function: str, differences: Iterable[tuple[Kind, str]]) -> GapError | None:
    """Return the error that names each kind of difference, or None if there is none."""
    groups: dict[tuple[str, str], list[str]] = collections.defaultdict(list)
    for kind, name in dict.fromkeys(differences):
        action, remedy = _UNSENT_PACKAGES if kind is Kind.METADATA else (describe_action(kind), get_remedy(kind))
        if kind is Kind.PATH and is_secret_path(name):
            remedy = _PRIVATE_REMEDY
        groups[remedy, f"{function}() {action}"].append(name)
    parts = [f"{remedy}\n{format_list(cause, names, _MAX_NAMES)}" for (remedy, cause), names in groups.items()]
    return _build_error(parts) if parts else None


def _build_error(parts: Sequence[str]) -> GapError:
    hint = "If that cannot change the results, use Pool(accept_gaps=True)."
    return GapError(wrap_notice("\n".join(parts)), hint=hint)
