"""The code that runs only in a child process. It may import ``encoding``, ``resuming`` and ``files``."""
