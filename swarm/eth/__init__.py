"""Ethereum amounts, ABI encoding, JSON-RPC and vouchers.

It may import ``system`` and the lower layers, but not web3, which is slow to import.
"""
