"""The inputs of tasks on a worker: their cache on disk, and their download from peers and the root.

It may import the lower layers, except ``swarm.peer``, which ``swarm.worker.p2p`` connects to it.
"""
