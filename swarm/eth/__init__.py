"""Ethereum amounts, ABI encoding, JSON-RPC and vouchers."""
