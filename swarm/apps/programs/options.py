"""The options that the drop-ins have beside those of the pools that they replace."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.apps.programs.files.rules import check_overlap, check_paths, is_shared_temporary
from swarm.apps.programs.hosts.places import Place, resolve_places, resolve_with_local
from swarm.client.jobs.job_options import JobOptions
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.model import Settle
    from swarm.wire import AcceptedBy

#: The options of ``swarm python``. They apply to every pool of its program.
DEFAULTS: Final[dict[str, Any]] = {}


@attrs.frozen
class Options:
    job: JobOptions
    client: Client | None
    variables: tuple[str, ...]
    trusts_results: bool
    files: tuple[str, ...] = ()
    resumes: bool = False
    read: tuple[str, ...] = ()
    with_local: bool | None = None
    places: tuple[Place, ...] = ()
    grants: tuple[str, ...] = ()
    accepts_gaps: bool = False


def parse_options(**options: Any) -> Options:
    """Check a drop-in's keyword arguments, or raise ``ConfigurationError``."""
    return _parse(**(DEFAULTS | options))


def _parse(
    *,
    client: Client | None = None,
    name: str | None = None,
    labels: Iterable[str] = (),
    trusted_only: bool = False,
    acceptance: AcceptedBy | None = None,
    reward: str | None = None,
    budget: str | None = None,
    settle: Settle | str | None = None,
    env: Iterable[str] = (),
    trust_results: bool = False,
    files: Iterable[str | os.PathLike[str]] | os.PathLike[str] = (),
    resume: bool = False,
    read: Iterable[str | os.PathLike[str]] | os.PathLike[str] = (),
    with_local: bool | None = None,
    on: Iterable[str] | None = None,
    grant: Iterable[str] = (),
    accept_gaps: bool = False,
) -> Options:
    variables = (env,) if isinstance(env, str) else tuple(env)
    if isinstance(env, dict) or any("=" in variable for variable in variables):
        raise ConfigurationError("env takes only the names of variables", hint="set the value in the environment")
    job = JobOptions.parse(
        name=name,
        labels=[labels] if isinstance(labels, str) else list(labels),
        trusted_only=trusted_only,
        acceptance=acceptance,
        reward=reward,
        budget=budget,
        settle=settle,
    )
    paths = check_paths([files] if isinstance(files, str | os.PathLike) else files)
    read_only = check_paths([read] if isinstance(read, str | os.PathLike) else read, "--read")
    check_overlap(paths, read_only)
    if "TMPDIR" not in variables and is_shared_temporary(paths):
        variables += ("TMPDIR",)
    needs_login = client is not None or job.needs_workers
    grants = (grant,) if isinstance(grant, str) else tuple(grant)
    places = _choose_places(on, grants, needs_login=needs_login)
    with_local = resolve_with_local(with_local, places)
    return Options(
        job, client, variables, trust_results, paths, resume, read_only, with_local, places, grants, accept_gaps
    )


def _choose_places(on: Iterable[str] | None, grants: tuple[str, ...], *, needs_login: bool) -> tuple[Place, ...]:
    """Return a pool's places. One that needs a permanent swarm ignores the variable."""
    places = () if needs_login and on is None else resolve_places(on)
    if places and needs_login:
        raise ConfigurationError("--on has a root of its own, so it takes no client, reward, labels or spot checks")
    if grants and not places:
        raise ConfigurationError("--grant needs --on", hint="in a permanent swarm, a worker's owner passes that option")
    return places
