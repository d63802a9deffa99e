"""A workload on Celery, and the application that its worker loads."""

import itertools
import os
from collections.abc import Iterable

import workloads
from celery import Celery, group

app = Celery("run_celery", broker=os.environ["BENCH_REDIS"], backend=os.environ["BENCH_REDIS"])
app.conf.task_acks_late = True  # like a lease, this repeats a call whose worker was lost
app.conf.task_reject_on_worker_lost = True


@app.task(name="compute")
def compute(number: int, steps: int) -> int:
    return workloads.compute(number, steps)


def map_calls(numbers: Iterable[int], steps: Iterable[int]) -> Iterable[int]:
    arguments = list(zip(numbers, steps, strict=False))
    if chunk_size := int(os.environ.get("BENCH_CHUNK_SIZE", "0")):
        return itertools.chain.from_iterable(compute.chunks(arguments, chunk_size).group()().get())
    return group(compute.s(*pair) for pair in arguments)().get()


if __name__ == "__main__":
    workloads.run(lambda *arguments: compute.delay(*arguments).get(), map_calls)
