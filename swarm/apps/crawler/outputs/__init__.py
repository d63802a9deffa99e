"""Export of a job's rows and pages to files, databases, S3 and web archives. Start reading at ``saving.py``.

It may import ``swarm.client`` and ``extract``.
"""
