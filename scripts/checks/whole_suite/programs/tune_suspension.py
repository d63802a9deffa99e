"""Trade a suspension's travel against its speed, with pymoo's NSGA-II."""

import multiprocessing
import sys

from pymoo.algorithms.moo.nsga2 import NSGA2
from pymoo.core.problem import ElementwiseProblem
from pymoo.optimize import minimize
from pymoo.parallelization.starmap import StarmapParallelization
from scipy.integrate import solve_ivp


class Suspension(ElementwiseProblem):
    def _evaluate(self, x, out):
        motion = solve_ivp(lambda _, y: (y[1], -x[0] * y[0] - x[1] * y[1]), (0, 10), (1, 0), max_step=0.02)
        out["F"] = list((motion.y**2).mean(axis=1))


if __name__ == "__main__":
    with multiprocessing.Pool() as pool:
        problem = Suspension(n_var=2, n_obj=2, xl=0.1, xu=9, elementwise_runner=StarmapParallelization(pool.starmap))
        print(minimize(problem, NSGA2(pop_size=32), ("n_gen", int(sys.argv[1])), seed=1).F)
