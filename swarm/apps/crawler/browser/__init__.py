"""Rendering of pages in Chromium, which is controlled over a pipe and never opens a connection itself.

It may import ``swarm.apps.crawler.web``, but no other part of the crawler.
"""
