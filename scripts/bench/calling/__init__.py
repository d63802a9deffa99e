"""The workloads and the systems of ``scripts/bench/functions``."""
