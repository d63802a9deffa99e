"""Logging in to sites with their own forms.

It may import ``swarm.apps.crawler.web`` and, of the crawler, only ``extract`` and ``links``.
"""
