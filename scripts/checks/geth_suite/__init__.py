"""The nodes, swarms and scenarios of ``scripts/checks/geth``."""
