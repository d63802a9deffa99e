"""Processes, services, networks and simulations that the tests, the checks and the benchmarks share.

This package imports neither ``tests`` nor ``scripts``, and is not part of the wheel.
"""
