"""Local block storage, atomic output files, temporary databases and the IPFS client.

It may import ``content`` and ``net``.
"""
