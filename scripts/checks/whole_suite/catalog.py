"""The programs. The list was fixed before any of them had run with a host, so keep those that fail."""

from __future__ import annotations

import enum
from typing import NamedTuple

PACKAGES = (
    *("SALib", "astropy", "deeptools", "flake8", "mesa", "networkx", "nibabel", "optimize-images", "photutils"),
    *("pygad", "pymoo", "pymupdf", "pyogrio", "pyrodigal", "pyswarms", "rdkit", "rio-color", "sacremoses"),
    *("scikit-image", "soundfile", "sqlfluff", "yapf"),
)


class Files(enum.StrEnum):
    """How a program's calls use files."""

    COMPILED = "compiled"
    PYTHON = "Python"
    NONE = "none"


class Program(NamedTuple):
    """A package's own command, or a script in ``programs``.

    Attributes:
        command: Its command line, in which ``{size}`` is the amount of work.
        size_per_s: The amount that takes one core about a second. ``make_inputs.py`` gets it too.
        stdin: The file that it gets as its standard input.
        log: A file with timestamps, which is not compared.
        is_ordered: Under ``python``, its lines always have the same order.
        raster: A GeoTIFF whose tiles are stored in the order in which calls finish. Its profile and pixels count.
        counts_cores: It uses no pool if it has one core, so only its children are confined to that.
    """

    name: str
    field: str
    files: Files
    command: str
    size_per_s: float
    stdin: str | None = None
    log: str | None = None
    is_ordered: bool = True
    raster: str | None = None
    counts_cores: bool = False


PROGRAMS = (
    Program(
        "deeptools",
        "genomics",
        Files.COMPILED,
        "bamCoverage -b reads.bam -o depth.bg -of bedgraph -bs 5 -p 4",
        4,
        counts_cores=True,
    ),
    Program(
        "rio_color",
        "geography",
        Files.COMPILED,
        "rio color -j 4 scene.tif vivid.tif saturation 1.3",
        2.5,
        raster="vivid.tif",
    ),
    Program("pyogrio", "geography", Files.COMPILED, "convert_surveys.py", 5),
    Program("pymupdf", "documents", Files.COMPILED, "render_pages.py ../library/book.pdf pages", 5),
    Program("soundfile", "audio", Files.COMPILED, "resample_audio.py recordings ../resampled", 1.5),
    Program("rdkit", "chemistry", Files.COMPILED, "embed_molecules.py", 2.5),
    Program("yapf", "software", Files.PYTHON, "yapf --parallel --in-place --recursive src", 10),
    Program("flake8", "software", Files.PYTHON, "flake8 -j 4 --exit-zero --output-file report.txt src", 2.5),
    Program(
        "sqlfluff", "databases", Files.PYTHON, "sqlfluff format -p 2 --dialect ansi queries", 1.5, is_ordered=False
    ),
    Program("optimize_images", "photography", Files.PYTHON, "optimize-images --quiet -jobs 4 photos", 2.5),
    Program("nibabel", "medicine", Files.PYTHON, "denoise_scans.py", 2.5),
    Program("astropy", "astronomy", Files.PYTHON, "subtract_sky.py night.ini", 3),
    Program("sacremoses", "language", Files.NONE, "sacremoses -q -j 2 tokenize", 120, stdin="corpus.txt"),
    Program("pyrodigal", "genomics", Files.NONE, "pyrodigal -i contigs.fna -p meta -j 4 --pool process", 2),
    Program("photutils", "astronomy", Files.NONE, "deblend_stars.py {size}", 12),
    Program("mesa", "sociology", Files.NONE, "sweep_segregation.py {size}", 4),
    Program("salib", "epidemiology", Files.NONE, "rank_parameters.py {size}", 1),
    Program("pymoo", "engineering", Files.NONE, "tune_suspension.py {size}", 0.4),
    Program("pyswarms", "ecology", Files.NONE, "fit_populations.py {size}", 0.4, log="report.log"),
    Program("pygad", "logistics", Files.NONE, "plan_stock.py {size}", 0.4),
)
