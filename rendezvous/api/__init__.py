"""The root's HTTP API server, used by requesters, workers and operators."""
