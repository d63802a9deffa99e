"""On-chain payments: the reconciler, which executes each of the ledger's intents exactly once.

It may import the ledger, but not the API server.

Any function that queries the node may raise ``RpcUnreachable`` (no response in time) or ``RpcError`` (an error
response).
"""
