"""What a job learns from a sample of its site: selectors for ``example``, and templates for ``auto``.

It may import any other part of the crawler except ``spiders``.
"""
