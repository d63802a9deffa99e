"""What the tasks share: the split by site, timing, scores and the peers' environment."""

from __future__ import annotations

import gzip
import hashlib
import json
import subprocess
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import urlsplit

import attrs

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData

T = TypeVar("T")

#: Runs in the peers' environment. Whatever a library prints goes to stderr.
_PEER_DRIVER: Final = """
import json, sys, time
output, sys.stdout = sys.stdout, sys.stderr
source, inputs = json.load(sys.stdin)
exec(source, namespace := {})
results, start = [], time.process_time()
for item in inputs:
    try:
        results.append(namespace["extract"](item))
    except Exception:
        results.append(None)
json.dump([results, time.process_time() - start], output, default=str)
"""


class MissingDataError(Exception):
    """A data set is not in the data directory."""


class Page(NamedTuple):
    id: str
    url: str
    html: str
    labels: dict[str, Any]


@attrs.frozen
class Benchmark:
    data_dir: Path
    split: str
    runs_peers: bool = True
    shows_errors: bool = False

    def require(self, path: str, source: str) -> Path:
        """Return a path in the data directory. ``source`` tells the user what belongs there."""
        if not (self.data_dir / path).exists():
            raise MissingDataError(f"{self.data_dir / path} is missing; it should be {source}")
        return self.data_dir / path

    def includes(self, site: str) -> bool:
        """Return whether a site, usually ``site_key(url)``, belongs to the selected split."""
        is_odd = hashlib.sha256(site.encode()).digest()[-1] % 2 == 1
        return is_odd == (self.split == "held-out")

    def read_wcxb(self, *page_types: str) -> Iterator[Page]:
        """Yield this split's WCXB pages of the given types, or of all. The labels include ``page_type``."""
        folder = self.require("wcxb/dev", "dev/ of Murrough-Foley/web-content-extraction-benchmark")
        for path in sorted(folder.glob("ground-truth/*.json")):
            entry = json.loads(path.read_bytes())
            page_type, url = entry["_internal"]["page_type"]["primary"], entry.get("url") or ""
            if self.includes(site_key(url)) and (not page_types or page_type in page_types):
                html = read_gzip(folder / f"html/{path.stem}.html.gz")
                yield Page(path.stem, url, html, {**entry["ground_truth"], "page_type": page_type})

    def run_peer(self, source: str, inputs: Sequence[Any]) -> tuple[list[Any], float] | None:
        """Call the ``extract(item)`` that ``source`` defines on each JSON input, in the peers' environment.

        Returns:
            The results, with None where the peer raised an exception, and its CPU milliseconds per input. None if
            the peer was not run.
        """
        if not self.runs_peers:
            return None
        python = self.data_dir / "peers/bin/python"
        if not python.exists():
            print(f"  peer not run: {python} is missing; see --help")
            return None
        request = json.dumps([source, inputs])
        process = subprocess.run(
            [python, "-I", "-c", _PEER_DRIVER], input=request, capture_output=True, text=True, check=False
        )
        if process.returncode:
            print(f"  peer failed: {process.stderr.strip().rpartition(chr(10))[2]}")
            return None
        results, cpu_s = json.loads(process.stdout)
        return results, 1000 * cpu_s / max(len(inputs), 1)


@attrs.define
class Score:
    """Precision and recall. A wrong value is both a false positive and a false negative."""

    right: int = 0
    found: int = 0
    expected: int = 0

    def add(self, value: Any, accepted: Collection[Any]) -> bool:
        """Count a value or None against the accepted values, and return whether it is correct."""
        self.right += value in accepted
        self.found += value is not None
        self.expected += bool(accepted)
        return value in accepted or (value is None and not accepted)

    @property
    def f1(self) -> float:
        return 2 * self.right / max(self.found + self.expected, 1)

    def __str__(self) -> str:
        precision, recall = self.right / max(self.found, 1), self.right / max(self.expected, 1)
        return f"F1 {self.f1:.3f} (precision {precision:.3f}, recall {recall:.3f}, {self.expected} labels)"


def site_key(url: str) -> str:
    return (urlsplit(url).hostname or "").removeprefix("www.")


def read_gzip(path: Path) -> str:
    return gzip.decompress(path.read_bytes()).decode("utf-8", "replace")


def run_extractor(extractor: Callable[[HtmlPage, PageData], T], pages: Iterable[Page]) -> tuple[list[T], float]:
    """Return the result for each page, and the CPU milliseconds per page. Parsing the HTML is not counted."""
    results, cpu_s = [], 0.0
    for page in pages:
        tree = HtmlPage(page.html)
        tree.elements("html")
        start = time.process_time()
        results.append(extractor(tree, PageData(tree, page.html, page.url)))
        cpu_s += time.process_time() - start
    return results, 1000 * cpu_s / max(len(results), 1)
