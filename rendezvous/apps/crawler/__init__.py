"""The root's part of the crawler: links, baselines, site logins and selector previews.

It may import the ledger, ``store``, ``robots`` and ``alerts``, but not ``api``, ``chain``, ``fleet`` or ``money``.
"""
