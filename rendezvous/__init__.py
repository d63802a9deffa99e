"""The root: API server, ledger and payment reconciler.

Everything runs on asyncio, except for the libp2p peer, which runs on trio in its own thread.
"""
