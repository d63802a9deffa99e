"""Separate double stars with the pool of Photutils."""

import sys

import numpy as np
from photutils.segmentation import deblend_sources, detect_sources

if __name__ == "__main__":
    y, x = np.mgrid[-30:30, -30:30]
    offsets = np.random.default_rng(1).uniform(5, 8, int(sys.argv[1]))
    sky = np.vstack([np.exp(-((abs(x) - offset) ** 2 + y**2) / 40) for offset in offsets])
    stars = deblend_sources(sky, detect_sources(sky, 0.05, 5), 5, n_levels=256, n_processes=2, progress_bar=False)
    print(stars.areas.tolist())
