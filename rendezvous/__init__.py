"""The root: API server, ledger and payment reconciler.

Everything runs on asyncio, except for the libp2p peer, which runs on trio in its own thread.
"""

from swarm.moved import find_moved_modules

find_moved_modules()
