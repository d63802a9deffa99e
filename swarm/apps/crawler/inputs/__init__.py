"""Reading of URL lists from text, CSV, JSON and Excel files.

It may import ``swarm.urls``, but no other part of the crawler.
"""
