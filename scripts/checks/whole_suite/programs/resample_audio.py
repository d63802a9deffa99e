"""Remove clicks from recordings, and save them as FLAC at 16 kHz."""

import sys
from pathlib import Path

import soundfile
from joblib import Parallel, delayed
from scipy import ndimage, signal


def resample(path, directory):
    samples, rate = soundfile.read(path)
    spectrum = signal.stft(samples)[2]
    ceiling = ndimage.median_filter(abs(spectrum), (1, 51))
    samples = signal.istft(spectrum * (abs(spectrum) < 3 * ceiling))[1]
    soundfile.write(directory / f"{path.stem}.flac", signal.resample_poly(samples, 16_000, rate), 16_000)
    return round(float(samples.std()), 6)


source, target = map(Path, sys.argv[1:])
target.mkdir(exist_ok=True)
print(Parallel(n_jobs=2)(delayed(resample)(path, target) for path in sorted(source.glob("*.wav"))))
