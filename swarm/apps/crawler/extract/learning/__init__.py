"""Finding selectors for known values: from examples, from an earlier run, or in a JSON response.

It may import the rest of ``extract``, except ``auto``.
"""
