"""The executors that fetch, scrape and crawl pages, with pagination, sitemaps and rendering.

It may import ``access``, ``browser``, ``parsing`` and the lower layers.
"""
