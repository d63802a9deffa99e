"""The encoding of a function's arguments and results, as JSON or as a binary record.

``codec`` is the entry point for callers and workers, and ``records`` for the root and other readers. Only ``arrays``,
``frames`` and ``arrow`` import NumPy, pandas and Arrow, and they are loaded when a value needs them.
"""
