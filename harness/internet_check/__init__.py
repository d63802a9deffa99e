"""The scenarios of ``scripts/checks/internet``. CI runs some of them through ``test_internet.py``."""
