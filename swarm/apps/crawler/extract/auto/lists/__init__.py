"""``--auto list``: finding a page's repeated records and their columns.

It may import the helper modules of ``extract`` and ``extract.auto``.
"""
