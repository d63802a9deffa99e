"""The caller's package indexes, which are reached through uv."""

from __future__ import annotations

import configparser
import contextlib
import hashlib
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

import msgspec
import uv

from swarm.errors import ConfigurationError
from swarm.system.process.xdg import get_xdg_home

T = TypeVar("T")

#: uv's other settings would change what its commands do.
_INDEX_SETTINGS: Final = frozenset(
    {"allow-insecure-host", "cache-dir", "extra-index-url", "find-links", "index", "index-strategy", "index-url"}
    | {"keyring-provider", "native-tls", "no-index", "offline", "system-certs"}
    | {"python-downloads", "python-downloads-json-url", "python-install-mirror"}
)
_LOCATION_SETTINGS: Final = frozenset({"cache-dir", "extra-index-url", "find-links", "index-url", "url"})
#: uv exits with 2 for other errors, such as those of the network.
_NO_SOLUTION: Final = 1
_SELF_SIGNED_HINT: Final = "uv refuses a server that presents a CA's own certificate; name it in pip's trusted-host"
_TRUE: Final = ("1", "on", "t", "true", "y", "yes")
_PROXY_VARIABLES: Final = ("ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY")


class NoSolution(ConfigurationError):
    """The indexes have no wheels that meet some requirements."""


class Indexes:
    """The index settings of uv and pip.

    Args:
        directory: The place where the search for a project's settings starts.

    Attributes:
        links: pip's ``find-links``. Workers rarely have them, so they are only a last resort.
    """

    def __init__(self, directory: Path) -> None:
        self._settings: Final = _read_uv_settings(directory)
        self._pip: Final = _read_pip_options()
        self.links: Final = _list_links(self._pip)
        self._authorities: Final = _find_authorities(self._pip)
        self._uses_authorities = False
        self._is_offline = False
        _add_pip_indexes(self._settings, self._pip)

    def list_urls(self) -> list[str]:
        """Return the URLs of the indexes, which may have passwords."""
        texts = [json.dumps(self._settings), *(value for name, value in os.environ.items() if name.startswith("UV_"))]
        return re.findall(r'https?://[^\s"]+', " ".join(texts))

    def get_tls_context(self, url: str, trust: Callable[[Path | None], ssl.SSLContext]) -> ssl.SSLContext:
        """Return a context that accepts a server if pip does. ``trust`` adds a file's authorities to the usual ones."""
        hosts = [*self._settings.get("allow-insecure-host", ()), *os.environ.get("UV_INSECURE_HOST", "").split()]
        parts = urlsplit(url)
        if {parts.hostname, parts.netloc.rpartition("@")[2]} & {host.rpartition("://")[2] for host in hosts}:
            return ssl._create_unverified_context()  # noqa: S323 -- the user has named this host
        with contextlib.suppress(OSError):  # the file has no certificate
            return trust(self._authorities)
        return trust(None)

    def run(
        self, arguments: Sequence[str], *, purpose: str = "lock the code's dependencies", uses_links: bool = False
    ) -> str:
        """Run uv, and return its output.

        Raises:
            ConfigurationError: It failed.
        """
        done = self._run(arguments, uses_links=uses_links)
        # These settings of pip replace uv's own instead of adding to them, so they apply only once those have failed.
        if done.returncode and "invalid peer certificate" in done.stderr and self._authorities is not None:
            self._uses_authorities = True
            done = self._run(arguments, uses_links=uses_links)
        if done.returncode not in (0, _NO_SOLUTION) and self._pip.get("no-index", "").lower() in _TRUE:
            self._is_offline = True
            done = self._run(arguments, uses_links=uses_links)
        if done.returncode:
            error = NoSolution if done.returncode == _NO_SOLUTION else ConfigurationError
            hint = _SELF_SIGNED_HINT if "CaUsedAsEndEntity" in done.stderr else None
            raise error(f"uv cannot {purpose}:\n{done.stderr.strip()}", hint=hint)
        return done.stdout

    def _run(self, arguments: Sequence[str], *, uses_links: bool) -> subprocess.CompletedProcess[str]:
        settings = dict(self._settings)
        if uses_links or self._is_offline:
            settings["find-links"] = [*settings.get("find-links", ()), *self.links]
        if self._is_offline:
            settings["no-index"] = True
        with tempfile.TemporaryDirectory() as directory:
            variables = self._list_variables(Path(directory))
            file = Path(directory, "uv.toml")  # URLs may have passwords, so they are not arguments
            file.write_text("".join(f"{name} = {_format_toml(value)}\n" for name, value in settings.items()), "utf-8")
            command = [uv.find_uv_bin(), *arguments, f"--config-file={file}", "--color=never"]
            if arguments[0] != "python":  # that command would not print its errors
                command.append("--quiet")
            return subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", env=variables, check=False
            )

    def _list_variables(self, directory: Path) -> dict[str, str]:
        """Return uv's environment variables, with the settings of pip that uv reads only from those."""
        variables = {name: value for name, value in os.environ.items() if name != "UV_NO_CONFIG"}
        if certificate := self._pip.get("client-cert"):
            variables.setdefault("SSL_CLIENT_CERT", os.path.expanduser(certificate))
        if (proxy := self._pip.get("proxy")) and not any(name.upper() in _PROXY_VARIABLES for name in variables):
            variables["ALL_PROXY"] = proxy
        if self._uses_authorities:
            files = [str(file) for file in (self._authorities, ssl.get_default_verify_paths().cafile) if file]
            bundle = directory / "authorities.pem"
            bundle.write_bytes(b"\n".join(Path(file).read_bytes() for file in files))
            variables["SSL_CERT_FILE"] = str(bundle)
        return variables

    def remember(self, key: object, kind: type[T], compute: Callable[[], T], is_final: Callable[[T], bool] = bool) -> T:
        """Return an answer of these indexes from the cache, or compute it, and store it if it is final."""
        variables = {name: value for name, value in os.environ.items() if name.startswith("UV_")}
        file = get_cache_file("locks", [key, self._settings, variables])
        if (cached := read_cache_file(file, kind)) is not None:
            return cached
        value = compute()
        if is_final(value):
            write_cache_file(file, value)
        return value


def get_cache_file(section: str, key: object) -> Path:
    home = get_xdg_home("cache")
    digest = hashlib.sha256(json.dumps(key, sort_keys=True).encode()).hexdigest()
    return home / "task-swarm" / section / f"{digest}.json"


def read_cache_file(file: Path, kind: type[T]) -> T | None:
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode(file.read_bytes(), type=kind)
    return None


def write_cache_file(file: Path, value: object) -> None:
    with contextlib.suppress(OSError):  # a partly written file is invalid, and will be replaced
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        file.write_bytes(msgspec.json.encode(value))


def read_toml(file: Path) -> dict[str, Any]:
    """Parse a file, which is empty if it does not exist."""
    if not os.path.isfile(file):
        return {}
    try:
        return tomllib.loads(file.read_text(encoding="utf-8-sig"))
    except ValueError as exc:
        raise ConfigurationError(f"{file} is invalid: {exc}") from None


def _read_uv_settings(directory: Path) -> dict[str, Any]:
    settings: dict[str, Any] = {}
    for file in _list_uv_files(directory):
        table = read_toml(file)
        if file.name == "pyproject.toml":
            table = table.get("tool", {}).get("uv", {})
        for name, value in (table | table.get("pip", {})).items():
            if name not in _INDEX_SETTINGS:
                continue
            resolved = _resolve_paths(name, value, file.parent)
            if isinstance(resolved, list):
                settings.setdefault(name, []).extend(resolved)
            else:
                settings.setdefault(name, resolved)
    settings["index"] = _remove_overridden(settings.get("index", []))
    return settings


def _remove_overridden(indexes: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Keep the first index of each name, and the first default. uv rejects repeats within one file."""
    kept: list[dict[str, Any]] = []
    for index in indexes:
        if not any(index.get(key) and index[key] == other.get(key) for other in kept for key in ("name", "default")):
            kept.append(index)
    return kept


def _list_uv_files(directory: Path) -> Iterator[Path]:
    """Yield the files that may have uv's settings. The first ones take precedence."""
    if chosen := os.environ.get("UV_CONFIG_FILE"):
        yield Path(chosen).absolute()
    elif not os.environ.get("UV_NO_CONFIG"):
        for parent in dict.fromkeys((directory, *directory.parents, Path.cwd(), *Path.cwd().parents)):
            yield from (parent / "uv.toml", parent / "pyproject.toml")
        yield from (get_xdg_home("config") / "uv/uv.toml", Path("/etc/xdg/uv/uv.toml"), Path("/etc/uv/uv.toml"))


def _resolve_paths(name: str, value: Any, directory: Path) -> Any:
    if isinstance(value, list):
        return [_resolve_paths(name, item, directory) for item in value]
    if isinstance(value, dict):
        return {key: _resolve_paths(key, item, directory) for key, item in value.items()}
    if name in _LOCATION_SETTINGS and "://" not in value:
        return str(directory / value)
    return value


def _find_authorities(options: Mapping[str, str]) -> Path | None:
    """Return the file with the certificates that pip trusts, unless it has its default ones."""
    names = (options.get("cert"), os.environ.get("REQUESTS_CA_BUNDLE"), os.environ.get("CURL_CA_BUNDLE"))
    files = (os.path.expanduser(name) for name in names if name)
    return next((Path(file) for file in files if os.path.isfile(file) and os.access(file, os.R_OK)), None)


def _list_links(options: Mapping[str, str]) -> list[str]:
    """Return pip's ``find-links``, without missing directories. pip ignores those, but uv does not."""
    links = map(os.path.expanduser, options.get("find-links", "").split())
    return [link if "://" in link else os.path.abspath(link) for link in links if "://" in link or os.path.exists(link)]


def _add_pip_indexes(settings: dict[str, Any], options: Mapping[str, str]) -> None:
    """Add the indexes from which pip installs, which uv does not know."""
    if hosts := options.get("trusted-host", "").split():
        settings.setdefault("allow-insecure-host", []).extend(hosts)
    urls = options.get("extra-index-url", "").split()
    has_default = (
        "index-url" in settings
        or any(index.get("default") for index in settings["index"])
        or any(map(os.environ.get, ("UV_DEFAULT_INDEX", "UV_INDEX_URL")))
    )
    if url := options.get("index-url"):
        if has_default:
            urls.append(url)
        else:
            settings["index-url"] = url
    if urls:
        settings["index"] += [{"url": url} for url in urls]
        # Like pip, try further indexes for a version. The release is compared with the installed one afterwards.
        settings.setdefault("index-strategy", "unsafe-first-match")


def _read_pip_options() -> dict[str, str]:
    files = [
        *("/etc/xdg/pip/pip.conf", "/etc/pip.conf", "~/.pip/pip.conf", "~/Library/Application Support/pip/pip.conf"),
        *(f"{get_xdg_home('config')}/pip/pip.conf", f"{sys.prefix}/pip.conf", os.environ.get("PIP_CONFIG_FILE", "")),
    ]
    parser = configparser.RawConfigParser()
    try:
        if files[-1] != os.devnull:
            parser.read(map(os.path.expanduser, files), encoding="utf-8-sig")
    except (configparser.Error, ValueError) as exc:
        raise ConfigurationError(f"pip's settings are invalid: {exc}") from None
    options: dict[str, str] = {}
    for section in filter(parser.has_section, ("global", "install")):
        options.update(parser.items(section))
    options |= {name.removeprefix("PIP_"): value for name, value in os.environ.items() if name.startswith("PIP_")}
    return {name.lower().replace("_", "-"): value for name, value in options.items() if value}


def _format_toml(value: object) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_format_toml, value))}]"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {_format_toml(item)}" for name, item in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False)
