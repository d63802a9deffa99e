"""Linux-specific system calls, with fallbacks for macOS, and for Windows if a worker calls them.

All other modules use only POSIX. ``process.portable`` has the POSIX calls that a worker needs and Windows lacks.
"""
