"""The documented names for exporting and judging a job's results. The code is in ``swarm.apps.crawler``."""

from swarm.apps.crawler.outputs.saving import save
from swarm.apps.crawler.reports.verdict import Gap, Verdict, read_verdict

__all__ = ["Gap", "Verdict", "read_verdict", "save"]
