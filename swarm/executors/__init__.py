"""The interface of task executors, their registry, and the ``noop`` executor.

It may import ``content`` and the lower layers.
"""
