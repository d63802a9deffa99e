"""The runs of a suite's program, under ``python`` and with a host."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from uv import find_uv_bin

from harness.caller import Caller
from harness.lab_hosts import Lab, open_lab
from scripts.checks.gap_suite.servers import receive_posts
from scripts.checks.gap_suite.suites import Configuration, Mode, Outcome
from scripts.dev.in_venv import ROOT

_HERE = Path(__file__).parent
_PROGRAMS = _HERE / "programs"
_PACKAGES = (
    *("duckdb", "h5py", "lxml", "matplotlib", "netCDF4", "numba", "opencv-python-headless", "pandas", "pillow"),
    *("pyarrow", "pysam", "pyzmq", "rasterio", "scikit-learn", "scipy"),
)
_VARIABLES = {
    "SWARM_PROCESSES": "2",
    "LANG": "C.UTF-8",
    "COUNT": "20",
    "TAG": "-long",
    "SCALE": "5",
    "BASH_FUNC_double%%": "() { echo $(($1 * 2)); }",
    **{name: f"example-{name.lower()}" for name in ("HASH_KEY", "SORT_KEY", "SESSION", "API_TOKEN")},
}
#: The caller keeps the variables that it needs to reach a package index.
_INDEX_PREFIXES = ("PIP_", "UV_", "SSL_", "REQUESTS_CA_", "HTTPS_PROXY")
#: Only these remain in a home's ``.cache``. Libraries must create their caches in every run.
_KEPT_CACHES = ("task-swarm", "uv")
SWARM = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from swarm.cli.swarm import main; sys.exit(main())"
_TIMEOUT_S = 1200


@dataclasses.dataclass(frozen=True)
class Run:
    exit_code: int
    outcomes: dict[str, Outcome]
    stderr: str


class Runner:
    """The owner of the cache directory, which has the environment, the caller's home and the host's disks."""

    def __init__(self, cache: Path, patience_s: float) -> None:
        self._cache = cache
        self._patience_s = patience_s
        self._python = cache / "built/venv/bin/python"
        self._home = cache / "home"
        self._work = self._home / "study"

    def prepare(self) -> None:
        """Build the environment, the inputs and the static program, unless they are up to date."""
        built = self._cache / "built"
        stamp = built / digest_files([_HERE / "make_data.py", _HERE / "static.go"], " ".join(_PACKAGES))
        if stamp.exists():
            return
        for directory in (built, self._cache / "expected"):
            shutil.rmtree(directory, ignore_errors=True)
        (built / "data").mkdir(parents=True)
        # The host has the system's Python too, so it needs no download.
        subprocess.run([find_uv_bin(), "venv", "-q", "-p", "/usr/bin/python3", "venv"], cwd=built, check=True)
        subprocess.run([find_uv_bin(), "pip", "install", "-q", "-p", self._python, *_PACKAGES], cwd=built, check=True)
        subprocess.run([self._python, _HERE / "make_data.py"], cwd=built / "data", check=True)
        subprocess.run(["env", "CGO_ENABLED=0", "go", "build", _HERE / "static.go"], cwd=built, check=True)
        stamp.touch()

    def list_checks(self, suite: str) -> list[str]:
        return subprocess.check_output([self._python, "-B", _PROGRAMS / f"{suite}.py"], text=True).split()

    def load_expected(self, suite: str) -> dict[str, Outcome]:
        """Return the outcomes under ``python``. They are kept until the programs change."""
        path = self._cache / "expected" / digest_files([Path(__file__), *list_files(_PROGRAMS)], suite)
        if not path.exists():
            run = self._run([self._python], suite, self.list_checks(suite), log=f"{suite}-python")
            assert run.exit_code == 0, run.stderr
            for outcome in run.outcomes.values():
                assert not outcome.value.startswith("raised "), outcome
                assert "ignored error" not in outcome.value, outcome
            path.parent.mkdir(exist_ok=True)
            path.write_text(json.dumps([dataclasses.asdict(outcome) for outcome in run.outcomes.values()]))
        return {fields["name"]: Outcome(**fields) for fields in json.loads(path.read_text())}

    def run_with_host(self, suite: str, names: Sequence[str], mode: Mode, configuration: Configuration) -> Run:
        shared = [self._home, self._cache / "built/venv", ROOT, sys.prefix, sys.base_prefix]
        with open_host(self._cache, mode, shared) as lab, tempfile.TemporaryDirectory(prefix="survey-") as temporary:
            argv = [sys.executable, "-P", "-c", SWARM, "python", "--on", "lab1", *configuration.options]
            if mode is Mode.NETWORK:
                argv += ["--grant", "network"]
            base = temporary if configuration.uses_tmp and mode is Mode.IN_PLACE else ""
            return self._run(argv, suite, names, log=f"{suite}-{mode}-{configuration.name}", base=base, lab=lab)

    def _create_files(self, base: Path, names: Sequence[str]) -> None:
        clear_home(self._home)
        shutil.copytree(_PROGRAMS, self._work, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy2(self._cache / "built/static", self._work / "tools")
        shutil.copytree(self._cache / "built/data", base / "data")
        for directory in (base / "inputs", base / "inbox/libc_remove"):
            directory.mkdir(parents=True)
            for path in base.glob("data/*.txt"):
                shutil.copy2(path, directory)
        (base / "run").mkdir()
        for name in names:
            (base / "out" / name).mkdir(parents=True)

    def _run(
        self,
        argv: Sequence[str | Path],
        suite: str,
        names: Sequence[str],
        *,
        log: str,
        base: str = "",
        lab: Lab | None = None,
    ) -> Run:
        """Run some checks. ``base`` is the directory of their data, if that is not the working directory."""
        directory = self._work / base
        self._create_files(directory, names)
        variables = _VARIABLES | list_variables(self._python, self._home, lab)
        log_path = self._cache / f"logs/{log}.txt"
        log_path.parent.mkdir(exist_ok=True)
        posts: list[str] = []
        with (
            receive_posts(directory / "run/socket", posts) as port,
            Caller(self._work, variables, timeout_s=_TIMEOUT_S) as caller,
        ):
            settings = json.dumps({"names": names, "base": base, "port": port, "patience_s": self._patience_s})
            done = caller.run(*argv, f"{suite}.py", settings)
        log_path.write_text(done.stderr)
        run = Run(done.returncode, {}, done.stderr)
        files = list_files(Path(base or self._home))
        for line in done.stdout.splitlines():
            outcome = Outcome(**json.loads(line))
            own_files = [path for path in files if outcome.name in path.parts]
            outcome.files = {os.path.relpath(path, directory): digest_files([path]) for path in own_files}
            outcome.posts = sorted(post for post in posts if post.startswith(f"/{outcome.name}/"))
            outcome.stderr = run.stderr.partition(f"--- {outcome.name}\n")[2].partition("--- ")[0]
            run.outcomes[outcome.name] = outcome
        return run


@contextlib.contextmanager
def open_host(cache: Path, mode: Mode, shared: Sequence[str | Path] = ()) -> Iterator[Lab]:
    """Start a lab whose host ``lab1`` keeps its disks in a cache. In place, it sees the shared directories."""
    with tempfile.TemporaryDirectory(prefix="swarm-gaps-") as directory, open_lab(Path(directory)) as lab:
        (lab.directory / "host-lab1").mkdir()
        for link, name in (("home-shared", "host-home"), ("host-lab1/var-tmp", "host-disk")):
            (cache / name).mkdir(exist_ok=True)
            (lab.directory / link).symlink_to(cache / name)
        clear_home(cache / "host-home")
        lab.add_host(
            "lab1",
            cores=1,
            has_python=True,
            has_bubblewrap=True,
            has_user_namespaces=mode is not Mode.NO_SANDBOX,
            sees=shared if mode is Mode.IN_PLACE else (),
            daemons=["mount -t tmpfs tmp /tmp"],  # otherwise, it is on the same device as the shared directories
        )
        yield lab


def list_variables(python: Path, home: Path, lab: Lab | None) -> dict[str, str]:
    search_path = [str(python.parent), "/usr/bin", "/bin"]
    if lab is not None:
        search_path.insert(1, str(lab.directory / "bin"))
    variables = {name: value for name, value in os.environ.items() if name.upper().startswith(_INDEX_PREFIXES)}
    return variables | {"HOME": str(home), "PATH": ":".join(search_path)}


def list_files(directory: Path) -> list[Path]:
    files = []
    for parent, directories, names in os.walk(directory):
        directories[:] = set(directories) - {".cache", ".local", "__pycache__"}
        files += (Path(parent, name) for name in names)
    return sorted(files)


def digest_files(paths: Sequence[Path], salt: str = "") -> str:
    return hashlib.sha256(salt.encode() + b"".join(path.read_bytes() for path in paths)).hexdigest()[:16]


def clear_home(home: Path) -> None:
    for path in [*home.glob("*"), *home.glob(".cache/*")]:
        if not path.is_dir():
            path.unlink()
        elif path.name not in (".cache", *_KEPT_CACHES):
            shutil.rmtree(path)
