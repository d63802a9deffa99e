"""The replacements for ``ProcessPoolExecutor``, ``multiprocessing.Pool`` and joblib's backend, on top of ``Pool``.

``swarm python`` loads this package into a program's own environment, so it may need only the packages that
``swarm.launcher.runtime`` lists.
"""

__all__: list[str] = []
