"""Fixes and resource limits for py-libp2p."""
