"""A module whose import reads and writes Matplotlib's settings and font cache."""

import matplotlib.pyplot as plt


def draw(item):
    figure, axes = plt.subplots(figsize=(2, 2))
    axes.plot([0, item.number, 1])
    axes.set_title(f"Run {item.number}")
    figure.savefig(item.target("png"))
    plt.close(figure)
