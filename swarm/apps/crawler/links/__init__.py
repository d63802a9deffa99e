"""The scope of a crawl: which links are followed, and why the others are skipped.

It may import ``swarm.content``, ``swarm.system`` and ``swarm.wire``, but no other part of the crawler.
"""
