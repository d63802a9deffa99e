"""On-chain payments: executes each of the ledger's intents exactly once.

Any function that queries the node may raise ``RpcUnreachable`` (no response in time) or ``RpcError`` (an error
response).
"""
