"""The choice of the machines on which a pool's calls may run. ``docs/reference/placement.md`` has the rules."""

from __future__ import annotations

import enum
import os
import sys
import threading
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any, Final

from swarm.apps.functions.privacy.variables import list_changed
from swarm.apps.programs.hosts.client import HUBS, Hub, get_own_installation
from swarm.apps.programs.hosts.places import add_srun_defaults
from swarm.apps.programs.notices import NOTICES
from swarm.apps.programs.options import Options, parse_options
from swarm.apps.programs.private_interfaces import find_missing_in_libraries
from swarm.client.login import has_login
from swarm.errors import ConfigurationError
from swarm.system.text import shell

#: What ``swarm python`` has decided. ``variables`` let a new interpreter of the local swarm find this package,
#: and a hub gets ``installation``. ``is_plain`` says that the program has fallen back to the standard pools.
LAUNCH: Final = SimpleNamespace(is_local=False, is_plain=False, variables={}, installation=None)
_STARTING: Final = threading.Lock()


class Placement(enum.Enum):
    #: The own lane runs all calls.
    HERE = enum.auto()
    #: The own lane starts at once, and workers help.
    BOTH = enum.auto()
    #: Workers run the calls, and the own lane runs those that they cannot serve.
    WORKERS = enum.auto()
    #: The own lane runs only pools whose processes share objects, and chunks that workers cannot finish.
    WORKERS_ONLY = enum.auto()
    #: The same, with the local swarm as the workers.
    LOCAL_SWARM = enum.auto()

    @property
    def starts_here(self) -> bool:
        return self in (Placement.HERE, Placement.BOTH)

    @property
    def falls_back(self) -> bool:
        """Whether a call runs here after workers have turned out to lack something."""
        return self in (Placement.BOTH, Placement.WORKERS)


def choose_placement(options: Options) -> Placement:
    job = options.job
    if options.client is None and (LAUNCH.is_local or not (options.places or has_login(os.environ))):
        needs_job = job.needs_workers or job.name is not None or options.with_local is False
        return Placement.LOCAL_SWARM if needs_job else Placement.HERE
    if job.needs_workers or options.with_local is False:
        return Placement.WORKERS_ONLY
    return Placement.BOTH if options.with_local else Placement.WORKERS


def needs_standard_pool(arguments: Mapping[str, Any]) -> bool:
    """Return whether an imported library lacks one of the private interfaces, and if so, say so once.

    Args:
        arguments: The options that the program has passed to the drop-in.

    Raises:
        ConfigurationError: An interface is missing, and calls may not run on this machine.
    """
    if (missing := find_missing_in_libraries()) is None:
        return False
    reason = f"this version of {missing.partition('.')[0]} lacks {missing}"
    options = parse_options(**arguments)
    if options.job.needs_workers or options.with_local is False:
        hint = "install an earlier version of that library, or upgrade task-swarm"
        raise ConfigurationError(f"the program cannot use workers, because {reason}", hint=hint)
    NOTICES.add(f"The program runs as under python, because {reason}.", key="missing interface")
    LAUNCH.is_plain = True
    return True


def open_hub(options: Options) -> Hub:
    """Return the hub for a pool's places. It is started for the first such pool, and lasts as long as the program."""
    key = (options.places, options.grants)
    with _STARTING:
        if key not in HUBS:
            installation = LAUNCH.installation or get_own_installation()
            command = [sys.executable, *sys.orig_argv[1:]]
            paths = {"read": options.read, "files": options.files, "script_directory": os.path.abspath(sys.path[0])}
            HUBS[key] = Hub.start(
                options.places,
                command,
                installation,
                grants=options.grants,
                changed=list_changed(),
                is_resumed=options.resumes,
                **paths,
            )
            HUBS[key].variables = dict(os.environ)
    return HUBS[key]


def warn_of_login_node(options: Options) -> None:
    """Say how to avoid it if calls are about to run on a cluster's login node."""
    queued = [place for place in options.places if place.is_queued_here]
    is_compute_node = "SLURMD_NODENAME" in os.environ
    if queued and not is_compute_node and not LAUNCH.is_local:
        words = queued[0].words
        if "SLURM_JOB_ID" in os.environ:  # under salloc, srun would start the program once for each task
            words = add_srun_defaults(words, ["--nodes=1"])
        command = shell.join([*words, "python", *sys.orig_argv[1:]])
        NOTICES.add(f"This machine is a login node. To run the whole program in a job instead, use:\n  {command}")


def follow_earlier_run(placement: Placement, *, is_own: bool) -> Placement:
    """Return the placement that can find an earlier run's results. ``is_own`` says that its calls started here."""
    if is_own and placement is Placement.WORKERS:
        NOTICES.add("The previous run used this machine, so this one does too, as with --with-local.")
        return Placement.BOTH
    if not is_own and placement is Placement.BOTH:
        NOTICES.add(
            "The previous run used only workers, so this one needs them too.\n"
            "To start again without waiting for them, omit --resume."
        )
        return Placement.WORKERS
    return Placement.LOCAL_SWARM if not is_own and placement is Placement.HERE else placement
