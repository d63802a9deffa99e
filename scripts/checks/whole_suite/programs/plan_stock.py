"""Choose when and how much a warehouse orders, with the pool of PyGAD."""

import random
import sys

import pygad


def simulate_profit(_search, policy, _index):
    threshold, order = map(float, policy)
    demand = random.Random(1)
    stock = profit = 0
    for _ in range(80_000):
        if stock < threshold:
            stock += order
            profit -= 20
        sold = min(stock, demand.expovariate(0.1))
        stock -= sold
        profit += sold - 0.05 * stock
    return profit


if __name__ == "__main__":
    search = pygad.GA(
        num_generations=int(sys.argv[1]),
        num_parents_mating=8,
        fitness_func=simulate_profit,
        sol_per_pop=32,
        num_genes=2,
        gene_space={"low": 1, "high": 200},
        mutation_num_genes=1,
        random_seed=1,
        parallel_processing=["process", 4],
    )
    search.run()
    print(search.best_solutions_fitness)
