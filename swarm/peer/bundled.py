"""The import of the libp2p that the build has put in ``swarm_bundled``.

That directory is not added to ``sys.path``, where libp2p would count as one of a program's dependencies.
"""

from __future__ import annotations

from collections.abc import Iterable
from importlib.machinery import ModuleSpec, PathFinder
from importlib.metadata import Distribution, DistributionFinder
from pathlib import Path

import swarm_bundled


class BundleFinder:
    """An entry of ``sys.meta_path`` that finds libp2p, and the metadata from which it reads its version."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        return PathFinder.find_spec(name, swarm_bundled.__path__) if name == "libp2p" else None

    def find_distributions(self, context: DistributionFinder.Context) -> Iterable[Distribution]:
        return [Distribution.at(Path(swarm_bundled.__path__[0], "metadata"))] if context.name == "libp2p" else []
