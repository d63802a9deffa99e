"""Code that travels with its calls: the bundle that a pool sends, and its dependencies."""
