"""The ledger's part in exporting whole jobs and importing them on another root.

May import the ledger's other packages and lower layers. The root loads it on first use.
"""
