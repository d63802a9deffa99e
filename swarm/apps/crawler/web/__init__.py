"""The HTTP downloader, with its SSRF guard, robots.txt handling, request signing and limits.

Every task uses it, including those of plugins. It may import ``content`` and the lower layers.
"""
