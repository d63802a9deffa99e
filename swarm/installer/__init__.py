"""The one-line installer's part on the worker's machine. It imports only lower layers.

The line (``line``) downloads a script from the root, and checks its digest. That script (``rendezvous.api.installer``)
has the digests of Python and of the root's wheel, and the wheel has those of all other packages (``worker.txt``,
``build.txt`` and ``uv.txt``). The script runs ``install`` from the wheel, and then ``swarm.cli.worker.installed``.
"""
