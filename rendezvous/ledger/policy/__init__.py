"""Scheduling policy as pure functions: eligibility, rate limits, lease durations and retries.

It imports no other part of the root.

These modules use no SQL, HTTP or clock. The ledger time in seconds (``now``) and randomness (``rng``) are arguments. By
convention, ``worker`` is a worker's number in the ledger and ``host`` is a host name. An eligibility check returns a
``Refusal``, or None if it passes.
"""
