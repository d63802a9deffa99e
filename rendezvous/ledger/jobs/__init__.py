"""Operations on whole jobs: schedules, deliveries, open jobs and deletion.

It may import ``ledger.tasks`` and the lower layers.
"""
