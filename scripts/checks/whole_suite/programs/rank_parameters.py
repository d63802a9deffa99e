"""Find the parameters that decide an epidemic's peak, with the pool of SALib."""

import sys

import numpy as np
from SALib import ProblemSpec
from scipy.integrate import solve_ivp


def change(_time, state, contact, recovery):
    infections = contact * state[0] * state[1]
    return -infections, infections - recovery * state[1]


def find_peaks(samples):
    return np.array([solve_ivp(change, (0, 200), (1, 1e-4), args=row, max_step=0.2).y[1].max() for row in samples])


if __name__ == "__main__":
    problem = ProblemSpec(names=["contact", "recovery"], bounds=[[0.2, 0.6], [0.05, 0.15]], outputs=["peak"])
    problem.sample_sobol(int(sys.argv[1]), calc_second_order=False, seed=1).evaluate(find_peaks, nprocs=16)
    print(problem.analyze_sobol(calc_second_order=False, seed=1).analysis["ST"])
