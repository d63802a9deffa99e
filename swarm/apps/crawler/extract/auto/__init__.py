"""``--auto``: the rows of known page types, found without selectors.

It may import the rest of ``extract``, except ``learning``.
"""
