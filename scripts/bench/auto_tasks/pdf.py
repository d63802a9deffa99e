"""PDF text: mean word F1 against PDFBox's own text, and the outcome for files without labels.

pdfbox/        the *.pdf and *.pdf.txt files in pdfbox/src/test/resources/input of apache/pdfbox
pdf-samples/   a checkout of py-pdf/sample-files

The files have no site, so they are split by name. The peer is pypdf.
"""

from __future__ import annotations

import re
import time
import unicodedata
from collections import Counter
from statistics import mean
from typing import Final

from auto_tasks.harness import Benchmark, Score
from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.pdf import read_pdf

PEER: Final = """
import pypdf
def extract(path):
    return "\\n".join(page.extract_text() for page in pypdf.PdfReader(path).pages)
"""


def run(benchmark: Benchmark) -> None:
    folder = benchmark.require("pdfbox", "pdfbox/src/test/resources/input of apache/pdfbox")
    paths = [label.with_suffix("") for label in sorted(folder.glob("*.pdf.txt")) if benchmark.includes(label.stem)]
    labels = [path.with_suffix(".pdf.txt").read_text("utf-8-sig") for path in paths]
    start = time.process_time()
    texts = [read_file(path.read_bytes())[0] for path in paths]
    results = {"swarm": (texts, 1000 * (time.process_time() - start) / len(paths))}
    if peer := benchmark.run_peer(PEER, [str(path) for path in paths]):
        results["pypdf"] = peer
    for name, (outputs, cpu_ms) in results.items():
        f1 = mean(map(score_words, outputs, labels))
        print(f"  {name:8} word F1 {f1:.3f} on {len(paths)} files, {cpu_ms:.1f} ms per file")
    for path, text, label in zip(paths, texts, labels, strict=True):
        if benchmark.shows_errors and score_words(text, label) < 0.9:
            print(f"    {path.name}: {text[:80]!r}, expected {label[:80]!r}")
    samples = sorted(benchmark.require("pdf-samples", "a checkout of py-pdf/sample-files").glob("*/*.pdf"))
    outcomes = Counter(read_file(path.read_bytes())[1] for path in samples)
    print("  all sample files:", ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))


def read_file(body: bytes) -> tuple[str, str]:
    """Return a file's text and a name for the outcome."""
    try:
        pdf = read_pdf(body)
    except ExtractionError as error:
        return "", error.reason
    return pdf.text, "read with a warning" if pdf.warning else "read"


def score_words(text: str | None, label: str) -> float:
    found, expected = (Counter(re.findall(r"\w+", unicodedata.normalize("NFKC", part or ""))) for part in (text, label))
    return Score((found & expected).total(), found.total(), expected.total()).f1 if found or expected else 1.0
