"""The search of the indexes for the wheels of installed versions."""

from __future__ import annotations

import contextlib
import re
import sys
import tempfile
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from swarm.apps.functions.code.declarations import parse_releases
from swarm.apps.functions.code.releases import Release
from swarm.apps.functions.distributions import OWN_DISTRIBUTION, Distribution, list_installed
from swarm.content.environment import OWN_PYTHON, PYTHONS
from swarm.system.downloads.indexes import Indexes, NoSolution, read_toml


class Resolver:
    """A resolver that keeps the installed versions. Its answers are cached until one of those changes."""

    def __init__(self, indexes: Indexes) -> None:
        self._indexes: Final = indexes
        # Public indexes have no local versions, such as 2.9+cpu.
        versions = {name: one.version.partition("+")[0] for name, one in sorted(list_installed().items())}
        self._versions: Final = {name: text for name, text in versions.items() if re.fullmatch(r"\d[\w.!]*", text)}

    def find_installed(self, names: Collection[str]) -> list[Release]:
        """Return the releases of some installed distributions, apart from those that have no wheel."""
        pins = {name: f"{name}==={self._versions[name]}" for name in sorted(names) if name in self._versions}
        find_all = partial(self._find_pins, list(pins.values()))
        releases = self._indexes.remember([pins, OWN_PYTHON], list[Release], find_all, is_final=lambda _: True)
        for name in sorted(pins.keys() - {release.name for release in releases}):
            if not list_installed()[name].is_pure:  # it needs a wheel, which may have been published since
                releases += self._find_again(list_installed()[name], pins[name])
        return sorted(releases, key=lambda release: release.name)

    def _find_again(self, distribution: Distribution, pin: str) -> list[Release]:
        """Search for a compiled package. pip's links count too, unless its installed files would work on Linux."""
        links = [] if re.search(r"(?m)^Tag: .*linux", distribution.read("WHEEL")) else self._indexes.links
        find = partial(self._find_pins, [pin], uses_links=bool(links))
        return self._indexes.remember([pin, OWN_PYTHON, *links], list[Release], find)

    def resolve(self, requirements: Sequence[str], excluded: Collection[str], *, may_change: bool) -> list[Release]:
        """Lock requirements and their dependencies, for all platforms and as many versions of Python as possible.

        Args:
            requirements: The requirements.
            excluded: The distributions to leave out.
            may_change: Other versions than the installed ones may be chosen if necessary.

        Raises:
            NoSolution: The requirements conflict.
        """
        pins = [f"{name}==={version}" for name, version in self._versions.items()]
        attempts = [
            (pins, PYTHONS[0]),
            ([f"{pin}; python_version >= '{OWN_PYTHON}'" for pin in pins], PYTHONS[0]),
            (pins, OWN_PYTHON),
        ]
        if may_change:
            attempts += [([], PYTHONS[0]), ([], OWN_PYTHON)]

        def try_attempts() -> list[Release]:
            for constraints, python in attempts[:-1]:
                with contextlib.suppress(NoSolution):
                    return self._compile(requirements, excluded, constraints, python)
            return self._compile(requirements, excluded, *attempts[-1])

        return self._indexes.remember([requirements, sorted(excluded), attempts], list[Release], try_attempts)

    def _find_pins(self, pins: Sequence[str], *, uses_links: bool = False) -> list[Release]:
        try:
            releases = self._compile(pins, (), (), OWN_PYTHON, "--no-deps", uses_links=uses_links)
            return [release for release in releases if release.restrict()]
        except NoSolution:
            if len(pins) == 1:
                return []
        middle = len(pins) // 2
        return self._find_pins(pins[:middle]) + self._find_pins(pins[middle:])

    def _compile(
        self,
        requirements: Sequence[str],
        excluded: Collection[str],
        constraints: Sequence[str],
        python: str,
        *more: str,
        uses_links: bool = False,
    ) -> list[Release]:
        if not requirements:
            return []
        # uv prefers the versions in an existing output file.
        preferred = [f'[[packages]]\nname = "{name}"\nversion = "{text}"' for name, text in self._versions.items()]
        files = {
            "requirements.in": requirements,
            "constraints.txt": constraints,
            "excludes.txt": [OWN_DISTRIBUTION, *excluded],
            "pylock.toml": ['lock-version = "1.0"', f'created-by = "{OWN_DISTRIBUTION}"', *preferred],
        }
        with tempfile.TemporaryDirectory() as directory:
            for name, lines in files.items():
                Path(directory, name).write_text("\n".join(lines), encoding="utf-8")
            output = Path(directory, "pylock.toml")
            command = ["pip", "compile", f"{directory}/requirements.in", f"--output-file={output}", *more]
            command += [f"--constraints={directory}/constraints.txt", f"--excludes={directory}/excludes.txt"]
            command += ["--universal", "--no-build", f"--python={sys.executable}", f"--python-version={python}"]
            self._indexes.run(command, uses_links=uses_links)
            return list(parse_releases(read_toml(output), output))
