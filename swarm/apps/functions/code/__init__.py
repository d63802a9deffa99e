"""Code that travels with its calls: the bundle that a pool sends, and the sandbox in which a worker runs it."""
