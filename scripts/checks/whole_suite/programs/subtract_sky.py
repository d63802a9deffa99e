"""Subtract the sky from FITS frames. Only a configuration file names their directory."""

import configparser
import multiprocessing
import sys
from pathlib import Path

from astropy.io import fits
from scipy import ndimage

config = configparser.ConfigParser()
config.read(sys.argv[1])
RAW = Path(config["paths"]["raw"]).expanduser()
REDUCED = Path(config["paths"]["reduced"])


def subtract(name):
    frame, header = fits.getdata(RAW / name, header=True)
    sky = ndimage.median_filter(frame, 15)
    header["SKY"] = float(sky.mean())
    fits.writeto(REDUCED / name, frame - sky, header)
    return header


if __name__ == "__main__":
    REDUCED.mkdir(exist_ok=True)
    with multiprocessing.Pool() as pool:
        print([header["SKY"] for header in pool.map(subtract, sorted(path.name for path in RAW.iterdir()))])
