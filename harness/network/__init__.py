"""Separate machines in network namespaces, and the faults between them."""
