"""The report on a job: what its data may lack, and what to do about it. Start reading at ``builder.py``.

To add a finding, define it in ``catalog.py`` and count it in ``builder.py``. It may import ``extract`` and ``links``.
The report's types are in ``swarm.client.jobs.report``.
"""
