"""The root's libp2p peer, and the task announcements that it publishes by gossip.

It may import ``fleet`` and the ledger's models. Its ``thread`` module is the root's only user of ``swarm.peer``.
"""
