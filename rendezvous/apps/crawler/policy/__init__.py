"""The crawler's rules as pure functions: when a field has dropped, a run is bad, or a repair is accepted.

It imports no other part of the root, and does no I/O.
"""
