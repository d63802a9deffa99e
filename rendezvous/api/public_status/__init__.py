"""The page and the JSON of ``--public-status``, which anyone may read.

``summary`` decides what is public, and ``page`` shows only that. Neither has an address, a host name, a job or a URL.
"""

__all__: list[str] = []
