"""Write a program's inputs to the working directory. The arguments are its name and its size."""

import colorsys
import json
import shutil
import sys
from pathlib import Path

import numpy as np

rng = np.random.default_rng(1)
WORDS = ["Dr.", "Smith's", "tea", "costs", "$4.50,", "(not", "much)", "and", "isn't", "sold", "here."]


def list_paths(pattern: str, count: int) -> list[Path]:
    paths = [Path(pattern.format(f"{number:04}")) for number in range(count)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
    return paths


def draw_text(words: int) -> str:
    return " ".join(rng.choice(WORDS, words))


def make_deeptools(size: int) -> None:
    import pysam

    header = {"SQ": [{"SN": f"chr{number}", "LN": 300_000} for number in range(size)]}
    with pysam.AlignmentFile("reads.bam", "wb", header=header) as file:
        read = pysam.AlignedSegment()
        read.query_name = "read"
        read.cigarstring = "100M"
        for number in range(size):
            read.reference_id = number
            for start in sorted(rng.integers(299_000, size=5000)):
                read.reference_start = start
                file.write(read)
    pysam.index("reads.bam")


def make_rio_color(size: int) -> None:
    import rasterio

    profile = {"width": 512, "height": 512 * size, "count": 3, "dtype": "uint8", "crs": "EPSG:3857"}
    tiles = {"tiled": True, "blockxsize": 512, "blockysize": 512}
    with rasterio.open("scene.tif", "w", transform=rasterio.Affine.scale(10, -10), **profile, **tiles) as file:
        file.write(rng.integers(256, size=(3, 512 * size, 512), dtype="uint8"))


def make_pyogrio(size: int) -> None:
    for path in list_paths("surveys/{}.geojson", size):
        features = [
            {"type": "Feature", "properties": {"depth": depth}, "geometry": {"type": "Point", "coordinates": point}}
            for depth, *point in rng.random((1000, 3)).round(6).tolist()
        ]
        path.write_text(json.dumps({"type": "FeatureCollection", "features": features}))


def make_pymupdf(size: int) -> None:
    import pymupdf

    book = pymupdf.open()
    for _ in range(size):
        book.new_page().insert_text((50, 50), [draw_text(15) for _ in range(45)])
    book.save(*list_paths("../library/book.pdf", 1))


def make_soundfile(size: int) -> None:
    import soundfile

    for path in list_paths("recordings/{}.wav", size):
        soundfile.write(path, rng.normal(0, 0.1, 200_000), 44_100)


def make_rdkit(size: int) -> None:
    for path in list_paths("ligands/{}.smi", size):
        path.write_text("".join(rng.choice(["CC", "CO", "C(=O)N", "c1ccccc1", "C(C)"], 8)) + " ligand\n")


def make_yapf(size: int) -> None:
    for path in list_paths("src/module_{}.py", size):
        shutil.copy(colorsys.__file__, path)
    Path(".style.yapf").write_text("[style]\ncolumn_limit = 60\n")


def make_flake8(size: int) -> None:
    for path in list_paths("src/module_{}.py", size):
        shutil.copy(shutil.__file__, path)
    Path("setup.cfg").write_text("[flake8]\nmax-line-length = 78\n")


def make_sqlfluff(size: int) -> None:
    for number, path in enumerate(list_paths("queries/{}.sql", size)):
        path.write_text(f"SELECT a.id,sum(b.price) as total from a join b on a.id=b.id where b.day>{number};\n" * 3)


def make_optimize_images(size: int) -> None:
    from PIL import Image

    for path in list_paths("photos/{}.png", size):
        image = Image.fromarray(rng.integers(256, size=(8, 8, 3), dtype="uint8"))
        image.resize((400, 300)).save(path, compress_level=1)


def make_nibabel(size: int) -> None:
    import nibabel

    for path in list_paths("scans/sub-{}/anat/T1w.nii.gz", size):
        nibabel.save(nibabel.Nifti1Image(rng.integers(999, size=(48, 48, 48), dtype="int16"), np.eye(4)), path)


def make_astropy(size: int) -> None:
    from astropy.io import fits

    for path in list_paths("../telescope/{}.fits", size):
        fits.writeto(path, rng.normal(100, 5, (256, 256)).astype("float32"))
    Path("night.ini").write_text("[paths]\nraw = ~/telescope\nreduced = reduced\n")


def make_sacremoses(size: int) -> None:
    Path("corpus.txt").write_text("".join(f"{draw_text(200)}\n" for _ in range(size)))


def make_pyrodigal(size: int) -> None:
    contigs = [rng.choice(np.frombuffer(b"ACGT", "uint8"), 20_000).tobytes().decode() for _ in range(size)]
    Path("contigs.fna").write_text("".join(f">contig{number}\n{bases}\n" for number, bases in enumerate(contigs)))


if __name__ == "__main__" and (make := globals().get(f"make_{sys.argv[1]}")):
    make(int(sys.argv[2]))
