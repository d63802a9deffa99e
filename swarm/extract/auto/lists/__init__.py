"""``--auto list``."""
