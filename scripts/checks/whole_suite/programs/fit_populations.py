"""Fit a model of predators and prey with the pool of PySwarms."""

import sys

import numpy as np
from pyswarms.single import GlobalBestPSO
from scipy.integrate import solve_ivp


def simulate(birth, death):
    def change(_time, counts):
        return counts[0] * (birth - counts[1]), counts[1] * (counts[0] - death)

    return solve_ivp(change, (0, 10), (2, 1), t_eval=range(10), max_step=0.02).y


def measure_errors(particles, observed):
    return np.array([((simulate(*particle) - observed) ** 2).sum() for particle in particles])


if __name__ == "__main__":
    np.random.seed(1)
    optimizer = GlobalBestPSO(32, 2, {"c1": 0.5, "c2": 0.3, "w": 0.9}, bounds=([0.1, 0.1], [2, 2]))
    print(optimizer.optimize(measure_errors, int(sys.argv[1]), 16, verbose=False, observed=simulate(1.1, 0.7)))
