"""Payment accounting. The ledger loads this package on demand and calls it through ``ledger.state.money``.

It may import the rest of the ledger, but not ``chain``.

Four invariants ensure that a failed task is never paid and that nothing is paid twice.

*One settlement per funding.* The database transaction that finishes a task also records its payment or refund. Each
funding generation has one settlement intent (``hooks``) or one voucher (``channels``), never both. The contract also
settles each task only once.

A task starts a new generation for each verification fetch, so every paid fetch has its own funding and its own charge
against the budget. The earlier generations wait in ``held_payments``, and are settled together with the last.

*One nonce per intent.* An intent belongs to one transaction at a time. The nonce is allocated atomically with storing
the signed bytes (``journal``), and only stored bytes are sent. A replacement reuses the nonce, so at most one attempt
is mined. Each attempt is stored with its intents, because it can be any of them.

*No retry before finality.* An intent gets a new nonce only after a final block shows that its previous nonce was used
without it (``rendezvous.chain.follower``).

*One signer.* Every write requires the sender's current epoch, so a paused process that has been replaced cannot write.
"""
