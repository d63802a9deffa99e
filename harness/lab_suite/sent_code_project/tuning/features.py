"""The helper module that the scenario edits."""

from sklearn.datasets import load_digits

SCALE = 16
SAMPLES = 600


def load_features():
    images, digits = load_digits(return_X_y=True)
    return images[:SAMPLES] / SCALE, digits[:SAMPLES]
