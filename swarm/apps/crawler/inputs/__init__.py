"""Reading of URL lists from text, CSV, JSON and Excel files.

It imports no other part of the crawler.
"""
