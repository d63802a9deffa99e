"""Draw the plot of ``scripts/bench/hosts --plot``.  Usage: plot_speedup.py POINTS IMAGE"""

from __future__ import annotations

import json
import sys

from matplotlib.figure import Figure

lengths_s, speedups = zip(*json.loads(sys.argv[1]), strict=True)
figure = Figure(figsize=(6.4, 3.2), layout="constrained")
axes = figure.subplots()
axes.axhline(2, color="grey", linestyle=":", label="The limit for twice the cores")
axes.plot(lengths_s, speedups, marker="o", label="swarm python --on HOST")
axes.axhline(1, color="grey", label="python")
axes.set(xlabel="The program's time under python, in seconds", ylabel="Speed-up", xlim=(0, None), ylim=(0, 2.1))
axes.spines[["top", "right"]].set_visible(False)
axes.legend(loc="lower right", frameon=False)
figure.savefig(sys.argv[2])
