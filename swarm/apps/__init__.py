"""The applications: ``functions``, ``programs`` and the ``crawler``. ``rendezvous.apps`` has the root's halves."""
