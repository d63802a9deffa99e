"""The background service that starts scheduled runs. The crawler's ``deliveries`` writes their rows.

It may import the API server, because a run is submitted like any other job.
"""
