"""Request parsing, authentication, rate limits and response envelopes.

It imports no other part of the API server.
"""
