"""The steps that differ between pages, function calls and other tasks. ``base`` has their interface.

Workers' requests reach the crawler only through this package. It may import no request handler.
"""
