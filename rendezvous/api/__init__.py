"""The door: the HTTP server that tells a newcomer where the swarm is, and lets clients and workers into the ledger."""
