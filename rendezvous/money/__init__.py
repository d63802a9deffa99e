"""Money on top of the ledger, which knows three hooks of it (``ledger.state.hooks``) and loads it once needed.

A failed task is never paid, and nothing is paid twice. This is why:

- *One end for each funding.* The move that ends a task writes in its own transaction what becomes of the reward: a
  payment where it was completed, else a refund. Of a task's generation there is one such intent (``hooks``), or one
  voucher where its job is paid by those (``channels``), and never both. The contract settles each task once, too.
- *One payload for each nonce.* An intent is in one transaction at a time. Its nonce is taken together with the signed
  bytes that are stored (``journal``), and only stored bytes are sent. Higher fees make another attempt of the same
  nonce, so that the chain takes one of them.
- *No verdict without finality.* An intent gets another nonce only once the one that it had was used without effect on
  a final block (``rendezvous.chain.outbox``).
- *One signer.* Whoever signs holds the sender's epoch. One that was paused, and wakes behind another, writes nothing.
"""
