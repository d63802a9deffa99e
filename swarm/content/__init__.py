"""The formats of tasks and results: manifests, and the values of calls. Only ``swarm.File`` does I/O."""
