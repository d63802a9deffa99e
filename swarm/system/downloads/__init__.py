"""Verified downloads of packages and interpreters, their caches, and the user's package indexes."""
