"""Simulations of payments, on a model of the chain or on a real EVM."""
