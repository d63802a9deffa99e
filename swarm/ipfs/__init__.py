"""Content addressing and storage: CIDs, UnixFS, CAR files, block stores and the Kubo client."""
