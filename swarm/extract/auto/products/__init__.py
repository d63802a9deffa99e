"""``--auto product``."""
