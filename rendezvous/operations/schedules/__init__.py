"""The background services that start scheduled runs and deliver their rows.

It may import the API server, because a run is submitted like any other job.
"""
