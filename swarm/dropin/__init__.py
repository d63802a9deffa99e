"""The replacements for ``ProcessPoolExecutor``, ``multiprocessing.Pool`` and joblib's backend, on top of ``Pool``.

``swarm python`` loads this package into a program's own environment, so it may need only the packages in ``layer``.
"""

__all__: list[str] = []
