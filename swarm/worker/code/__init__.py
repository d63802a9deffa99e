"""The execution of code that requesters send, for ``--accept-code``."""
