"""Messages, signatures and keys shared by roots, workers and clients."""
