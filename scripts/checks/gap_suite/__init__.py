"""The runner and the programs of ``scripts/checks/gaps``."""
