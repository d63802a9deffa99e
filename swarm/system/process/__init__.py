"""What every program needs: its command line, settings, logs, child processes and exit.

It may import ``platform`` and ``text``.
"""
