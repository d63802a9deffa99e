"""The documented names for exporting and judging a job's results. The code is in ``swarm.crawler``."""

from swarm.crawler.outputs.saving import save
from swarm.crawler.reports.verdict import Gap, Verdict, read_verdict

__all__ = ["Gap", "Verdict", "read_verdict", "save"]
