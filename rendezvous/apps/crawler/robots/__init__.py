"""The root's robots.txt cache, its storage in the ledger, and its record of outages.

Within the root, it imports only the ledger.
"""

from typing import Final

#: Maximum time that a worker waits for the rules. A slower fetch continues in the background.
MAX_WAIT_S: Final = 3.0
