"""``--auto product``: finding a product's name and price in its markup and layout.

It may import the helper modules of ``extract`` and ``extract.auto``.
"""
