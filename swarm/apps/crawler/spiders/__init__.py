"""Support for running Scrapy spiders on the requester's machine, with the swarm as their downloader.

It may import ``swarm.client`` and ``reports``, but no other part of the crawler.
"""
