"""The commands of places, and what their errors mean. Most of this is specific to OpenSSH and Slurm."""

from __future__ import annotations

import contextlib
import getopt
import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from swarm.apps.programs.hosts.askpass import NO_TERMINAL
from swarm.apps.programs.hosts.lifecycle import Failure
from swarm.apps.programs.hosts.places import Place, add_srun_defaults
from swarm.system.platform.resources import expand_slurm_counts

#: A host's shell ends if it gets no input for this long.
READ_LIMIT_S: Final = 45
LOGGED_IN: Final = "swarm-has-logged-in"
#: A queued job reads no input, and sshd does not end a command whose client has gone. So on a login node, this filter
#: precedes the scheduler's command. Until the job has started, it expects a line now and then, and otherwise ends the
#: session's processes. ``read`` does not read ahead. The quoting is also valid in csh and fish. The login shell still
#: runs the user's command, which may need its functions. bash reads .bashrc only if it seems to be the first shell.
_QUEUE_GUARD: Final = (
    rf"""exec sh -c 'echo {LOGGED_IN}; """
    rf"""(while line=$(timeout {READ_LIMIT_S} sh -c "IFS= read -r one && printf %s \"\$one\""); """
    r"""do [ "$line" = waiting ] || printf "%s\n" "$line"; """
    r"""case $line in *job-has-started*) exec cat;; esac; done; kill 0) | (SHLVL=0 "${SHELL:-sh}" -c "$0"; kill 0)'"""
)
_SSH_OPTIONS: Final = "46AaCfGgKkMNnqsTtVvXxYyB:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
#: A configuration may be meant for one interactive session. For example, only the first can forward a port.
_SSH_OVERRIDES: Final = ("-T", "-oRemoteCommand=none", "-oExitOnForwardFailure=no")
#: With these options of srun, the user chooses the nodes.
_NODE_OPTIONS: Final = ("-r", "-w", "-x", "-F", "--relative", "--nodelist", "--nodefile", "--exclude", "--jobid")
#: A step inherits these, which would be too many GPUs for one node, or too few for its only task.
_GPU_VARIABLES: Final = frozenset({"SLURM_GPUS", "SLURM_GPUS_PER_TASK"})
_NODE_GPUS: Final = re.compile(r" Nodes=(\S+) CPU_IDs=(?:.*gpu[^(\s]*:(\d+)\()?")
#: ssh has one exit status for all errors. The first match counts, because a jump host's error also closes a connection.
_FAILURES: Final = {
    Failure.NEEDS_TERMINAL: NO_TERMINAL,
    Failure.OTHER: r"Permission denied|not known|Host key verification failed|administratively prohibited"
    r"|Too many authentication failures",
    Failure.TRANSIENT: r"Connection (closed|refused|reset)|closed by remote host|timed out|Broken pipe|No route to"
    r"|unreachable|Temporary failure|temporarily unavailable|Unable to contact slurm",
}
#: Without our askpass, only these errors suggest that a password was sent.
_LOGIN_ERRORS: Final = r"Permission denied \(\S*(password|keyboard-interactive)|Too many authentication failures"
#: This proves it. Before OpenSSH 8.4, ssh ignores our askpass if it has a terminal.
_REPEATED_PROMPT: Final = "Permission denied, please try again"
#: A jump host has accepted the login, but cannot reach the next host.
_FORWARDING_ERROR: Final = "stdio forwarding failed"


class Command(NamedTuple):
    """The command of one worker.

    Attributes:
        destination: The account to which it logs in with SSH, if it does.
        is_batch_job: It has an allocation of its own.
        has_guard: It starts with ``_QUEUE_GUARD``.
        is_step: It uses the program's own allocation.
    """

    words: Sequence[str]
    destination: str | None = None
    is_batch_job: bool = False
    has_guard: bool = False
    is_step: bool = False

    def implies_login(self, status: int | None) -> bool:
        """Return whether an exit status is that of a remote command. ssh's own errors give 255."""
        return os.path.basename(self.words[0]) == "ssh" and status in range(255)


def build_commands(place: Place, environment: Mapping[str, str]) -> list[Command]:
    """Return a command for each of a place's workers."""
    words = [os.path.expanduser(place.words[0]), *place.words[1:], "sh"]
    if place.is_queued_here and "SLURM_JOB_ID" in environment and _starts_step(words):
        steps = _list_steps(place, environment)
        return [Command(add_srun_defaults(words, options), is_step=True) for options in steps]
    words = add_srun_defaults(words, [])
    if os.path.basename(words[0]) == "ssh":
        return [_build_ssh_command(words, is_queued=place.is_queued)] * place.workers
    destination = place.text if "ssh" in place.programs else None
    return [Command(words, destination, place.is_queued)] * place.workers


def classify_failure(errors: str, *, has_logged_in: bool, has_sent_password: bool | None) -> Failure:
    """Return the kind of a failure, given the command's stderr. ``has_sent_password`` is None if that is unknown."""
    if has_sent_password is None:
        has_sent_password = bool(re.search(_LOGIN_ERRORS, errors))
    is_accepted = has_logged_in or _FORWARDING_ERROR in errors
    if is_accepted:
        errors = errors.replace(_REPEATED_PROMPT, "")  # the user has corrected a typo
    elif has_sent_password or _REPEATED_PROMPT in errors:
        return Failure.WRONG_PASSWORD
    return next((kind for kind, pattern in _FAILURES.items() if re.search(pattern, errors)), Failure.OTHER)


def _starts_step(words: Sequence[str]) -> bool:
    """Return whether a command has an srun to which options can be added, and which inherits the program's job."""
    for word in words:
        if "SLURM_JOB_ID" in word:
            return False
        if os.path.basename(word) == "srun":
            return True
    return False


def _list_steps(place: Place, environment: Mapping[str, str]) -> list[list[str]]:
    """Return the options of each step in the program's own allocation. Every node gets at least one."""
    cores = expand_slurm_counts(environment.get("SLURM_JOB_CPUS_PER_NODE", ""))
    options = ["--nodes=1", "--export=ALL"]  # otherwise, a step inherits those of sbatch
    gpus = _count_gpus(environment)
    if place.workers > len(cores) or any(word.startswith(_NODE_OPTIONS) for word in place.words):
        if gpus and "SLURM_GPUS" in environment:
            options.append(f"--gpus={max(1, sum(gpus) // max(place.workers, len(gpus)))}")
        return [options] * place.workers
    if gpus and "SLURM_GPUS_PER_TASK" in environment:
        options.append("--gpus-per-task=0")
    steps = [[*options, f"--relative={node}", f"--cpus-per-task={count}"] for node, count in enumerate(cores)]
    for step, count in zip(steps, gpus, strict=False):
        step.append(f"--gpus={count}")
    return steps


def _count_gpus(environment: Mapping[str, str]) -> list[int]:
    """Return the job's GPUs on each node, unless a step gets exactly those by default."""

    def show(*words: str) -> str:
        return subprocess.check_output(["scontrol", "--details", "show", *words], timeout=READ_LIMIT_S, text=True)

    counts: list[int] = []
    if not _GPU_VARIABLES.isdisjoint(environment):
        with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):  # srun then reports its own error
            for nodes, count in _NODE_GPUS.findall(show("job", environment["SLURM_JOB_ID"])):
                counts += [int(count or 0)] * len(show("hostnames", nodes).split())
    return counts


def split_ssh_arguments(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the options with the destination, and the remote command, which must end with ``sh``."""
    try:
        _, rest = getopt.getopt(arguments, _SSH_OPTIONS)
        _, remote = getopt.getopt(rest[1:], _SSH_OPTIONS)  # options can also follow the destination
    except getopt.GetoptError:  # ssh reports it, unless it is a later version's option
        remote = ["sh"]
    return arguments[: len(arguments) - len(remote)], remote


def _build_ssh_command(words: list[str], *, is_queued: bool) -> Command:
    program, *arguments = words
    login, remote = split_ssh_arguments(arguments)
    has_guard = is_queued and len(remote) > 1
    if has_guard:
        remote = [_QUEUE_GUARD, shlex.quote(" ".join(remote))]
    return Command([program, *_SSH_OVERRIDES, *login, *remote], shlex.join(login), is_queued, has_guard)
