"""The worker's and the client's side of a root's door."""
