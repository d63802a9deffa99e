"""Job files: a job definition as TOML, without secrets."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import orjson

from swarm.apps.crawler.jobs.definition import JobDefinition, resolve_option
from swarm.apps.crawler.jobs.options import OPTIONS, find_option
from swarm.apps.crawler.jobs.secrets import Redactor, escape, expand
from swarm.apps.crawler.jobs.toml import read_toml
from swarm.client.jobs.option_types import Kind, Option, Part
from swarm.client.jobs.validation import InvalidOption, normalize_value
from swarm.errors import ConfigurationError
from swarm.system.text import shell

COMMANDS: Final = ("crawl", "submit")
#: The command's arguments, which are read and written like an option.
_URLS: Final = Option("urls", Kind.LIST, Part.COMMAND, "")
#: Either one on the command line replaces both in the file.
_BODY_OPTIONS: Final = frozenset({"body", "body_raw"})
_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_MAX_LINE_CHARS: Final = 100


class JobFile:
    """A job file whose keys and types have been checked.

    Attributes:
        command: The command that runs the job.
        values: The file's options by name, and ``urls``.
        warnings: Likely mistakes in the file.

    Raises:
        ConfigurationError: The file is invalid. The message names the line.
        OSError: The file cannot be read.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._text, table = read_toml(path)
        self.command = table.pop("command", "crawl")
        self.values: dict[str, Any] = {}
        self._keys: dict[str, str] = {}
        with self._errors_at("command"):
            if self.command not in COMMANDS:
                raise ConfigurationError('command must be "crawl" or "submit"')
        for key, value in table.items():
            with self._errors_at(key):
                option = _URLS if key == "urls" else resolve_option(key, self.command, other_keys=("command", "urls"))
                if self._keys.setdefault(option.name, key) != key:
                    raise ConfigurationError(f"{key} repeats {self._keys[option.name]}")
                self.values[option.name] = _split_cookies(option, normalize_value(option, value, key))
        self.warnings = list(self._find_misplaced_options(table))

    def build_job(
        self,
        overrides: Mapping[str, Any],
        environment: Mapping[str, str],
        *,
        command: str | None = None,
        ignore: Collection[str] = (),
    ) -> JobDefinition:
        """Combine the file with command-line options.

        Args:
            overrides: Options by name, and ``urls``. Each replaces the file's value, except that named entries, such
                as fields and headers, replace only the entry of the same name.
            environment: The values of the ``${VARIABLE}`` references.
            command: The command to define the job for, if it is not the file's. Options that it lacks are ignored.
            ignore: The names of other options to ignore.

        Raises:
            ConfigurationError: An option is invalid, or a secret is missing.
        """
        command = command or self.command
        values = dict(overrides)
        for name, value in self.values.items():
            option = OPTIONS.get(name, _URLS)
            if name in ignore or (option is not _URLS and command not in option.commands):
                continue
            if name in _BODY_OPTIONS and name not in overrides and not _BODY_OPTIONS.isdisjoint(overrides):
                continue
            if name not in overrides:
                values[name] = self._resolve(option, value, environment)
            elif option.kind is Kind.PAIRS:
                given = normalize_value(option, overrides[name], option.flag)
                values[name] = self._resolve(option, value | dict.fromkeys(given, ""), environment) | given
            elif option.separator:
                replaced = {_name_of(option, entry) for entry in overrides[name]}
                kept = tuple(entry for entry in value if _name_of(option, entry) not in replaced)
                values[name] = (*self._resolve(option, kept, environment), *overrides[name])
        if not (urls := values.pop("urls", ())):
            raise ConfigurationError(
                f"{self.path} has no URLs", hint='add a line such as: urls = ["https://example.com/"]'
            )
        try:
            return JobDefinition(command, urls, values)
        except InvalidOption as exc:
            if exc.option in overrides or exc.option not in self._keys:
                raise
            raise ConfigurationError(f"{self._locate(self._keys[exc.option])}: {exc}", hint=exc.hint) from exc

    def _resolve(self, option: Option, value: Any, environment: Mapping[str, str]) -> Any:
        """Expand a value's variables, and make its paths relative to the current directory."""

        def rebase(path: str) -> str:
            if "\0" in path:
                raise ConfigurationError(f"{self._locate(self._keys[option.name])}: a file name cannot contain NUL")
            return os.path.join(self.path.parent, os.path.expanduser(path)).removeprefix("./")

        def resolve(text: str) -> str:
            try:
                text = expand(text, environment)
            except ConfigurationError as exc:
                entry = f" for {_name_of(option, text)}" if option.separator else ""
                alternative = "the URLs" if option is _URLS else option.flag + entry
                hint = f"secrets are not stored in job files; set the variable, or pass {alternative}"
                raise ConfigurationError(f"{self._locate(self._keys[option.name])}: {exc}", hint=hint) from exc
            return text if isinstance(value, dict) else _map_path(option, text, rebase, command=self.command) or text

        return _map_strings(value, resolve)

    @contextlib.contextmanager
    def _errors_at(self, key: str) -> Iterator[None]:
        try:
            yield
        except ConfigurationError as exc:
            raise ConfigurationError(f"{self._locate(key)}: {exc}", hint=exc.hint) from exc

    def _locate(self, key: str) -> str:
        """Return the file's name and the first line that defines a key."""
        match = re.search(rf"""^[ \t\[]*["']?{re.escape(key)}["']?[ \t]*[=.\]]""", self._text, re.MULTILINE)
        return f"{self.path}, line {self._text.count(chr(10), 0, match.start()) + 1}" if match else str(self.path)

    def _find_misplaced_options(self, table: Mapping[str, Any]) -> Iterator[str]:
        """Warn of options below a ``[table]`` header, where TOML makes them entries of that table."""
        for header in re.findall(r"^[ \t]*\[[ \t]*([\w-]+)[ \t]*\]", self._text, re.MULTILINE):
            entries = table.get(header)
            for key in entries if isinstance(entries, dict) else ():
                option = find_option(key)
                if option is not None and option.part is not Part.FIELD and key != "name":  # common field names
                    yield (
                        f"{self._locate(key)}: {key} is an entry of [{header}]; to set the option, move the line "
                        "above that header"
                    )


def write_job_file(job: JobDefinition, path: Path) -> dict[str, str]:
    """Save a job, replacing its secrets with references to environment variables.

    Returns:
        A description of the secret that each variable must hold.
    """
    redactor = Redactor(path.stem)

    def rebase(name: str) -> str:
        return name if os.path.isabs(name) else os.path.relpath(os.path.realpath(name), os.path.realpath(path.parent))

    def format_lines(option: Option, value: Any) -> Iterator[str]:
        def prepare(text: str) -> str:
            if option.is_secret and not os.path.exists(text.partition("@")[2]):  # a password may start with @
                return redactor.redact_entry(option, text)
            rebased = _map_path(option, text, rebase, command=job.command)
            return (
                escape(rebased or text)
                if rebased or option.part in (Part.SPEC, Part.DERIVED)
                else redactor.redact_entry(option, text)
            )

        if option.kind is Kind.PAIRS:  # dotted keys, so that lines added at the end of the file are options
            for name, text in value.items():
                entry = prepare(f"{name}={text}").partition("=")[2]
                yield f"{option.key}.{name if _BARE_KEY.fullmatch(name) else _format(name)} = {_format(entry)}"
        else:
            yield f"{option.key} = {_format(_map_strings(_split_cookies(option, value), prepare))}"

    values = [(_URLS, job.urls), *((OPTIONS[name], value) for name, value in job.values.items())]
    lines = [f'command = "{job.command}"', *(line for pair in values for line in format_lines(*pair))]
    comments = [f"Run with: swarm run {shell.quote(path.name)}"]
    if redactor.variables:
        comments.append("Secrets were left out. Set these environment variables first:")
        comments += (f"  {variable}: {secret}" for variable, secret in redactor.variables.items())
    path.write_text("".join(f"# {comment}\n" for comment in comments) + "\n".join(lines) + "\n", encoding="utf-8")
    return redactor.variables


def _split_cookies(option: Option, value: Any) -> Any:
    """Give each cookie its own entry, so that supplying or overriding one cannot drop another."""
    if option.key != "cookie":
        return value
    entries = (part for text in value for part in ([text] if text.startswith("@") else text.split(";")))
    return tuple(entry.strip() for entry in entries if entry.strip())


def _name_of(option: Option, entry: str) -> str:
    name = entry.partition(option.separator or "=")[0].strip()
    return name.title() if option.separator == ":" else name  # header names are case-insensitive


def _map_strings(value: Any, function: Callable[[str], str]) -> Any:
    if isinstance(value, dict):
        return {name: _map_strings(entry, function) for name, entry in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(_map_strings(entry, function) for entry in value)
    return function(value) if isinstance(value, str) else value


def _map_path(option: Option, text: str, function: Callable[[str], str], *, command: str) -> str | None:
    """Apply a function to the file name in a value. Return None if the value names no file."""
    if option.part is Part.REQUEST and not option.is_literal:
        prefix, at, name = text.partition("@")
        is_file = not prefix or (option.key == "login-field" and re.fullmatch("[^=]+=", prefix))
        return f"{prefix}@{function(name)}" if at and is_file else None
    is_path = option.is_path or (option is _URLS and command != "crawl")
    is_inline = text == "-" or "://" in text or (option.kind is Kind.OBJECT and text.lstrip().startswith("{"))
    if not is_path or is_inline:
        return None
    return os.path.join(function(text), "") if text.endswith("/") else function(text)  # the slash marks a folder


def _format(value: Any) -> str:
    """Format a scalar or a list as TOML."""
    if isinstance(value, tuple):
        items = [_format(item) for item in value]
        line = f"[{', '.join(items)}]"
        return line if len(line) <= _MAX_LINE_CHARS else "[\n" + "".join(f"    {item},\n" for item in items) + "]"
    if isinstance(value, str) and re.search(r'["\\]', value) and "'" not in value and value.isprintable():
        return f"'{value}'"
    return orjson.dumps(value).decode().replace("\x7f", "\\u007f")
