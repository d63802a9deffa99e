"""The errors of downloads. Importing them does not load urllib."""

from swarm.errors import SwarmError


class DownloadError(SwarmError):
    """A file cannot be downloaded."""


class DownloadUnavailable(DownloadError):
    """A download keeps failing, but may succeed later."""
