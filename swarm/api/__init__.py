"""Clients of the root's API, for workers and requesters."""
