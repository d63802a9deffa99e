"""The choice of the environment variables that a drop-in sends.

A worker's own values replace only those that the program has inherited. What the program has changed reaches its calls,
or else keeps them out of sandboxes.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import re
import sys
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from swarm.apps.functions.privacy.harmless import FUNCTION_PREFIX, is_harmless
from swarm.apps.functions.privacy.known import INITIAL_VARIABLES, MIN_SECRET_CHARS, Setting, list_secrets, list_settings
from swarm.apps.functions.privacy.pickles import SecretCheck
from swarm.apps.functions.privacy.values import has_suspect_name, may_be_secret
from swarm.content.environment import (
    GPU_VARIABLE,
    MACHINE_VARIABLES,
    THREAD_VARIABLES,
    Kind,
    Observation,
    stamp_variable,
)
from swarm.content.locales import DEFAULT_LOCALE, DEFAULT_LOCALE_NAMES, LOCALE_VARIABLES
from swarm.system.text.secrets import is_secret_variable

#: These describe a machine, a login or a batch job. A host that runs calls in place inherits all others.
_LOGIN_PREFIXES: Final = (
    *("SLURM", "SRUN_", "PBS_", "SGE_", "LSB_", "LSF_", "OAR_", "FLUX_", "_CONDOR_", "PMI"),
    *("SSH_", "DBUS_", "KRB5", "XDG_RUNTIME_", "XDG_SESSION_", "SWARM_"),
)
_LOGIN_NAMES: Final = frozenset(
    {"DISPLAY", "HOST", "HOSTNAME", "LOGNAME", "NCPUS", "NSLOTS", "OLDPWD", "PWD", "SHELLOPTS", "SHLVL", "USER", "_"}
    | {"BASHOPTS", GPU_VARIABLE, "EUID", "PPID", "TEMP", "TMP", "TMPDIR", "UID", "XAUTHORITY"}
    | {"GPU_DEVICE_ORDINAL", "HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "SSHPASS", "XDG_CACHE_HOME"}
)
#: These select files or devices, of which a sandbox has its own. So do those that begin with ``LD_``.
_SANDBOX_NAMES: Final = MACHINE_VARIABLES.difference(THREAD_VARIABLES) | {"PYTHONHOME", "PYTHONPATH"}
#: Jupyter sets these for its own display.
_DISPLAY_VARIABLES: Final = frozenset({"CLICOLOR", "CLICOLOR_FORCE", "FORCE_COLOR", "GIT_PAGER", "PAGER", "TERM"})
#: Python, Jupyter and libraries set these too, so a change need not be the program's.
_RUNTIME_PREFIXES: Final = ("LC_CTYPE", "LD_", "PYTHON", "SWARM_", "KMP_", "MPLBACKEND", "QT_", "PYDEVD_")
#: An added host's sandbox has its own locale files, shell, Python environment, directories and route to the network.
_SYSTEM_PREFIXES: Final = ("LC_", "CONDA_", "VIRTUAL_ENV", "XDG_")
_SYSTEM_NAMES: Final = frozenset({"BASH_ENV", "LOCPATH", "SHELL"})
#: These differ between two terminals, so a run could not be resumed in another if its calls had them. A prefix must
#: not match a program's setting, such as ``TERM_MONTHS``.
_TERMINAL_PREFIXES: Final = (
    *("ALACRITTY_", "GNOME_", "ITERM_", "KITTY_", "KONSOLE_", "TERM_PROGRAM", "TERMINFO"),
    *("TMUX", "VSCODE_", "VTE_VERSION", "WEZTERM_", "ZELLIJ"),
)
_TERMINAL_NAMES: Final = frozenset(
    {"COLORTERM", "GPG_TTY", "INVOCATION_ID", "JOURNAL_STREAM", "JPY_PARENT_PID", "LS_COLORS", "MOTD_SHOWN", "PS1"}
    | {"STY", "SYSTEMD_EXEC_PID", "TERMCAP", "WINDOWID", "WSL_INTEROP"}
    | {"COLORFGBG", "COLUMNS", "LINES", "NO_COLOR", "TERM_FEATURES", "TERM_SESSION_ID", "WT_PROFILE_ID", "WT_SESSION"}
)
_NO_GPU: Final = ("", "-1")


def is_login_variable(name: str) -> bool:
    """Return whether each machine has its own value of a variable, unless the program changes it."""
    return name in _LOGIN_NAMES or name.startswith(_LOGIN_PREFIXES)


def list_inheritable(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables and exported shell functions that a host gets if it runs calls in place."""
    return _select_harmless(_list_unmarked(environment))


def list_portable(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the inherited variables that an added host gets if it does not run calls in place."""
    return _select_harmless(_list_unmarked_portable(environment))


def list_doubtful(environment: Mapping[str, str]) -> list[str]:
    """Return the inherited variables that stay here only because they are not plainly harmless.

    They may be settings, so every lookup of one matters. A library's search for an optional token does not.
    """
    variables = _list_unmarked(environment)
    return sorted(name for name in variables.keys() - _select_harmless(variables) if not is_terminal_variable(name))


def _select_harmless(variables: Mapping[str, str]) -> dict[str, str]:
    # A shell function is listed if its name has a word such as key.
    known = {value: origin for value, origin in list_secrets().items() if not origin.startswith(FUNCTION_PREFIX)}
    return {
        name: value for name, value in variables.items() if name in LOCALE_VARIABLES or is_harmless(name, value, known)
    }


def _list_unmarked(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that neither belong to a login nor have a secret's name or format."""
    variables = {}
    for name, value in environment.items():
        is_function = name.startswith(FUNCTION_PREFIX)  # a name such as sort_by_key does not make it a secret
        if not is_login_variable(name) and not is_secret_variable("" if is_function else name, value):
            variables[name] = value
    return variables


def _list_unmarked_portable(environment: Mapping[str, str]) -> dict[str, str]:
    secrets = SecretCheck(())
    settings = list_settings()
    variables = {}
    for name, value in _list_unmarked(environment).items():
        if _describes_machine(name) or not secrets.is_public(value):
            continue
        if may_be_secret(name, value) and (has_suspect_name(name) or _comes_from(settings, name, value)):
            continue
        variables[name] = DEFAULT_LOCALE if _is_default_locale(name, value) else value
    return variables


def _is_default_locale(name: str, value: str) -> bool:
    return name in LOCALE_VARIABLES and value in DEFAULT_LOCALE_NAMES


def _describes_machine(name: str) -> bool:
    if name in LOCALE_VARIABLES:
        return False
    if name in _SYSTEM_NAMES or name.startswith(_SYSTEM_PREFIXES) or name.lower().endswith("_proxy"):
        return True
    return is_terminal_variable(name) or _is_reserved(name)


def is_terminal_variable(name: str) -> bool:
    """Return whether a variable describes a terminal. Each machine has its own, so a difference is never a gap."""
    return name in _TERMINAL_NAMES or name in _DISPLAY_VARIABLES or name.startswith(_TERMINAL_PREFIXES)


def list_changed() -> list[str]:
    """Return the names of the variables that the program has set."""
    inherited = _read_inherited()
    return [name for name, value in os.environ.items() if value != inherited.get(name)]


@functools.cache
def digest_portable() -> dict[bytes, bytes]:
    """Return the digests of the variables on which added hosts' results may depend. A journal stores no values.

    Like the journals of 0.6.0, this has the doubtful variables, and lacks the locale if that is the default one.
    """
    variables = _list_unmarked_portable(_read_inherited())
    if all(variables[name] == DEFAULT_LOCALE for name in LOCALE_VARIABLES.intersection(variables)):
        variables = {name: value for name, value in variables.items() if name not in LOCALE_VARIABLES}
    return {os.fsencode(name): hashlib.sha256(os.fsencode(value)).digest() for name, value in variables.items()}


def list_variables(named: Collection[str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that the caller has named, and those that the program has set and workers do not."""
    variables = {}
    for name, value in environment.items():
        is_set = value != INITIAL_VARIABLES.get(name)
        if name in named or (is_set and not _is_reserved(name)):
            variables[name] = value
    return variables


class VariableChanges:
    """The program's changes to its environment that ``list_variables`` omits.

    Args:
        named: The variables that the caller has named.
        environment: The program's variables.
        secrets: The check of its pickles.
        exported: Its variables when it started its hosts, if that was after its own start.

    Attributes:
        in_place: The changes for calls that run in place. A removed variable has None.
        portable: Those that also apply in a sandbox.
        unportable: Those that a sandbox cannot follow.
    """

    def __init__(
        self, named: Collection[str], environment: Mapping[str, str], secrets: SecretCheck, exported: Mapping[str, str]
    ) -> None:
        self.in_place: Final[dict[str, str | None]] = {}
        self.portable: Final[dict[str, str]] = {}
        self.unportable: Final[dict[str, str]] = {}
        inherited = _read_inherited()
        for name in sorted({*inherited, *exported, *environment} - list_variables(named, environment).keys()):
            value = environment.get(name)
            if name.startswith("SWARM_") or value == inherited.get(name) == (exported or inherited).get(name):
                continue
            if value is None:
                self.in_place[name] = None
            elif secrets.is_public(value) and not is_secret_variable(name, value):
                self.in_place[name] = value
                self._classify(name, value, inherited.get(name))

    def _classify(self, name: str, value: str, inherited: str | None) -> None:
        if value == inherited or _is_set_by_runtime(name, value) or _adds_package_paths(value, inherited or ""):
            return
        hides_gpus = name == GPU_VARIABLE and value in _NO_GPU
        if (name in _SANDBOX_NAMES or name.startswith("LD_")) and not hides_gpus:
            self.unportable[name] = value
        else:
            self.portable[name] = value


def _is_reserved(name: str) -> bool:
    return name in _SANDBOX_NAMES or name in _DISPLAY_VARIABLES or name.startswith(_RUNTIME_PREFIXES)


def _read_inherited() -> dict[str, str]:
    """Return the variables that the script has found at its start. ``swarm python`` restores some before that."""
    variables = dict(INITIAL_VARIABLES)
    if launch := variables.get("SWARM_LAUNCH"):
        variables.pop("PYTHONPATH", None)
        variables.update(json.loads(launch)["variables"])
    return variables


def _is_set_by_runtime(name: str, value: str) -> bool:
    """Return whether a variable only configures this process's own display, debugger, encoding or threads."""
    if name == "MPLBACKEND":
        return value.startswith("module://")
    if name == "LC_CTYPE":
        return value in DEFAULT_LOCALE_NAMES
    return name in _DISPLAY_VARIABLES or name == "PWD" or name.startswith(("KMP_", "PYDEVD_"))


def _adds_package_paths(value: str, inherited: str) -> bool:
    """Return whether a search path has gained only directories of packages. Their import on a worker adds its own."""
    packages = tuple(f"{entry}/" for entry in map(str, sys.path) if entry.endswith("-packages"))
    added = set(value.split(os.pathsep)) - {"", *inherited.split(os.pathsep)}
    return bool(added) and all(entry.startswith(packages) for entry in added)


def list_words(code: str) -> set[str]:
    """Return the words with which some code may name a variable."""
    return set(re.findall(r"\w+", code.upper()))


class Variables:
    """The program's variables at one moment. Only the caller's options and its own code can make one go.

    Args:
        values: The result of ``list_variables``.
        named: The variables that the caller has named.
        named_files: The real paths that it has named. Those files are sent, so their values are not private.
        settings: The values in its private files.
        secrets: The check of its pickles.

    Attributes:
        eligible: The variables that may be sent.
        secret: The names of the others, which are never sent.
        private: The eligible ones that came from a private file, or in which the search finds a secret. Only the
            former are sent once the code names them.
        doubtful: The inherited ones that the user's own hosts lack. See ``list_doubtful``.
    """

    def __init__(
        self,
        values: Mapping[str, str],
        named: Collection[str],
        named_files: Collection[str],
        settings: Collection[Setting],
        secrets: SecretCheck,
    ) -> None:
        self.values: Final = values
        self.eligible: Final = {
            name: value
            for name, value in self.values.items()
            if secrets.is_public(value) and (name in named or not is_secret_variable(name, value))
        }
        self.secret: Final = self.values.keys() - self.eligible.keys()
        unnamed = {name: value for name, value in self.eligible.items() if name not in named}
        loaded = _select_loaded(unnamed, [one for one in settings if str(one.file) not in named_files])
        shared = {one.value for one in settings if str(one.file) in named_files}
        self._found: Final = set(filter(has_suspect_name, loaded))
        for name, value in unnamed.items():
            if value not in shared and secrets.has_secret(os.fsencode(f'{name}="{value}"')):
                self._found.add(name)
        self.private: Final = loaded | self._found
        self.doubtful: Final[set[str]] = set()
        self._words: Final[set[str]] = set()
        #: The private and doubtful ones whose names occur in the data that is sent.
        self._mentioned: Final[set[str]] = set()

    @property
    def withheld(self) -> set[str]:
        return self.secret | self._found | {name for name in self.private if name.upper() not in self._words}

    @property
    def sent(self) -> dict[str, str]:
        withheld = self.withheld
        return {name: value for name, value in self.eligible.items() if name not in withheld}

    def add_words(self, words: Iterable[str]) -> dict[str, str]:
        """Note the words of further code that is sent, and return the variables that go because of them."""
        earlier = self.withheld
        self._words.update(words)
        return {name: self.eligible[name] for name in sorted(earlier - self.withheld)}

    def note_data(self, data: bytes) -> None:
        """Note the variables that a pickle names, as a shell's command may. That does not make them go."""
        for name in self.private | self.doubtful:
            if os.fsencode(name) in data:
                self._mentioned.add(name)

    def find_missed(self, observations: Iterable[Observation], failure: str = "") -> str | None:
        """Return a variable that a worker's process has needed, and that it lacked because it was withheld.

        Args:
            observations: Those of a task's report.
            failure: The message with which the task has failed, if it has.
        """
        names = sorted(self.secret | self.private | self.doubtful)
        for kind, observed in observations:
            if kind in (Kind.WITHHELD, Kind.VARIABLE, Kind.ALL_VARIABLES):
                for name in names:
                    if self._is_missed(name, kind, observed):
                        return name
        return min((name for name in self.secret if name.upper() in list_words(failure)), default=None)

    def _is_missed(self, name: str, kind: str, observed: str) -> bool:
        if name in self.doubtful:  # a lookup by name is an ordinary gap
            return kind == Kind.ALL_VARIABLES and self._may_select(name, copier=observed)
        if kind == Kind.ALL_VARIABLES:
            return name in self.withheld and self._may_select(name, copier=observed)
        if kind == Kind.VARIABLE and name in self.secret:  # a module may only have read it on import
            return False
        if observed == stamp_variable(name, None):  # it may have been sent since
            return True
        if name not in self.withheld:
            return False
        if observed.endswith("*"):
            return name.startswith(observed[:-1])
        return observed.rpartition("=")[0] == name and observed != stamp_variable(name, self.values[name])

    def _may_select(self, name: str, *, copier: str) -> bool:
        """Return whether a variable was probably looked for in a copy of the environment, which is not observed."""
        if name in self._mentioned:
            return True
        # pydantic's settings are named after their fields, or after a prefix and their fields.
        prefixes = [name[: underscore.end()].upper() for underscore in re.finditer("_", name)]
        if copier.startswith("pydantic"):
            return not self._words.isdisjoint([name.upper(), *prefixes])
        return name in self.private and not self._words.isdisjoint(prefixes)


def _select_loaded(variables: Mapping[str, str], settings: Collection[Setting]) -> set[str]:
    """Return the variables that come from private files, and that may be secret."""
    return {
        name for name, value in variables.items() if may_be_secret(name, value) and _comes_from(settings, name, value)
    }


def _comes_from(settings: Iterable[Setting], name: str, value: str) -> bool:
    """Return whether a file sets a variable, or has a secret that the program has copied into it."""
    for setting in settings:
        if setting.name.upper() == name.upper() or setting.value == value:
            return True
        is_copied = len(setting.value) >= MIN_SECRET_CHARS and setting.value in value
        if is_copied and may_be_secret(setting.name, setting.value):
            return True
    return False
