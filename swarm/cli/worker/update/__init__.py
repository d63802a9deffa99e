"""``--auto-update``: ``watch`` decides when a worker stops for an update, and ``install`` carries it out.

An update runs the root's line, and then the new version with ``--trial``. Earlier releases do that to later ones, so
the line's script must keep its version comment and accept ``--version``, and ``--trial`` must keep its meaning.
The earlier release runs again if a trial fails, so a trial must not raise the schema version of the journal, the
voucher store or any other file in the data directory.
"""
