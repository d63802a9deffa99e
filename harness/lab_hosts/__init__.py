"""A laboratory of SSH hosts and a Slurm cluster in private namespaces, for the tests of ``swarm python --on``."""

from harness.lab_hosts.lab import Host, Lab, open_lab
from harness.lab_hosts.mirror import make_python_mirror

__all__ = ["Host", "Lab", "make_python_mirror", "open_lab"]
