"""The recovery of payments after a restore. The chain and signed vouchers outrank the ledger.

It may import the ledger and the rest of ``money``.

There are three kinds of evidence for what happened after the backup:

- The contract's events (``events``) become intents that are already done.
- A worker's latest voucher raises its channel's debt (``channels.Channels.adopt``).
- Workers' IOUs name the task and the job of each reward, including rewards that were not paid yet (``payments``).

A recovered reward is charged to its job, and its task is *prepaid* (``tasks``): only the worker that earned the reward
may have the task, and delivers the result without another reward. Paid work resumes by itself once every possible payee
has sent its statement, every payment is explained, and no limit is exceeded. Otherwise the operator decides
(``report``).
"""
