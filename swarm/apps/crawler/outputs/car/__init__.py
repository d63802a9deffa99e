"""Job archives: a finished job as one UnixFS directory, usually in a CAR file. See docs/outputs.md#job-archives.

``writer`` builds an archive from a client, and ``transport`` lets a client read one as if it were a root. All commands
and outputs therefore treat both alike. Writing an archive from an archive gives the same CID, which is how one is
verified.
"""
