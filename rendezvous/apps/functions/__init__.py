"""The root's part of function calls: their checks, their output, and the permission to send code."""
