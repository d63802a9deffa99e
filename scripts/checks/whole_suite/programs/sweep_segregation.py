"""Run Mesa's example of Schelling's model with its batch runner."""

import sys

import mesa
from mesa.examples import Schelling

if __name__ == "__main__":
    parameters = {"homophily": 0.7, "seed": range(int(sys.argv[1]))}
    rows = mesa.batch_run(Schelling, parameters, number_processes=None, max_steps=60, display_progress=False)
    print(sorted({(row["seed"], row["happy"]) for row in rows}))
