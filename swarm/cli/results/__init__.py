"""The ``results``, ``parse`` and ``fields`` commands, and the reports on rows that other commands share.

It imports no other command package.
"""
