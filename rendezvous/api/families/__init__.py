"""The steps that differ between pages, function calls and other tasks. Applications extend ``base.Family``.

It may import no request handler.
"""
