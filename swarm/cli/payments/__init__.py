"""The ``quote``, ``receipt`` and ``verify`` commands.

It imports no other command package.
"""
