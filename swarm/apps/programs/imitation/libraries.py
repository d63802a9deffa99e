"""The sending of what the program has changed in libraries, and its comparison between runs."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarm.apps.functions.code.usage import find_distribution, list_referenced, list_required
from swarm.apps.functions.distributions import Distribution
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.pickling import MAIN, pickle_alone
from swarm.apps.programs.forks import ForkFailed
from swarm.apps.programs.imitation.library_changes import Change, ComparisonFailed, find_changes, list_changes
from swarm.apps.programs.imitation.library_sites import Site, Variable, list_sites
from swarm.apps.programs.imitation.library_values import Address, Description, describe_variables, is_opaque
from swarm.apps.programs.imitation.library_watch import list_changed, select_settings
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.layers import Layer
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.reasons import Obstacle
from swarm.apps.programs.routing import Router

if TYPE_CHECKING:
    from swarm.apps.programs.job.swarms import OtherMachines

#: These change only speed or diagnostics, as ``torch.set_num_threads()`` and ``urllib3.disable_warnings()`` do.
_HARMLESS_SETTER: Final = re.compile(
    r"_(n?(num)?threads?|threading|logg(ers?|ing)|log_?(file|format|handler|level)|warn(ings?)?|verbos(e|ity)"
    r"|progress(bars?)?|start_method|proctitle)_|_logs?_$"
)


class Libraries:
    """The changes that a pool's own processes have, for the libraries that its calls can use.

    Args:
        initializer: The qualified name of the pool's initializer. Workers repeat what it does.
        router: Gets the changes that cannot be sent.
    """

    def __init__(self, program: Globals, swarm: OtherMachines, initializer: str, router: Router) -> None:
        self._program: Final = program
        self._swarm: Final = swarm
        self._initializer: Final = initializer
        self._router: Final = router
        self._compared: Final[set[Variable]] = set()
        #: The keys of the changes that have been found, by the name of their variable.
        self._changed: Final[dict[str, set[object]]] = {}

    def take_layer(self, state: State) -> Layer | None:
        """Return the changes that no earlier layer has, so that none undoes the work of an initializer."""
        project = self._swarm.project
        is_reached = functools.cache(functools.partial(is_used, state, project.imported))
        all_sites = list(list_sites(state.search.list_loaded(), is_reached))
        sites = [site for site in all_sites if self._is_inherited(site)]
        used = _select_used({one.module for site in sites for one in (site.target, *site.variables)}, project.imported)
        named = [one for site in sites for one in site.variables if one.module in used]
        changed = self._program.run_as_inherited(list_changed, is_harmless=True)
        unnamed = select_settings(one for one in changed if is_reached(one.module))
        changes = list(self._find_changes([*named, *unnamed]))
        for site in sites:
            if site.target.module in used:
                self._report_unseen(site, state)
                self._report_opaque(site, state)
        return _build_layer(list(self._select_sendable(changes, sites, all_sites)), state)

    def _select_sendable(
        self, changes: Iterable[Change], sites: Sequence[Site], all_sites: Sequence[Site]
    ) -> Iterator[Change]:
        uncertain = {str(one) for site in all_sites if self._is_in_main_block(site) for one in site.variables}
        explained = {str(one) for site in all_sites if self._is_explained(site) for one in site.variables}
        for change in changes:
            obstacle = self._find_obstacle(change, sites, uncertain)
            if obstacle is None:
                yield change
            elif change.variable.is_named or str(change.variable) not in explained:
                self._router.refuse(obstacle)

    def _is_explained(self, site: Site) -> bool:
        """Return whether workers repeat a site, or the pool's own processes certainly skip it."""
        if site.use.function:
            return f"{site.module}.{site.use.function}" == self._initializer
        return site.module in self._swarm.project.modules or self._is_in_main_block(site)

    def _is_inherited(self, site: Site) -> bool:
        """Return whether the pool's own processes would have a site's effect, but workers would not."""
        if self._is_explained(site):
            return False
        return self._program.script is None or not site.use.function

    def _is_in_main_block(self, site: Site) -> bool:
        """Return whether new interpreters skip a site when they import the script."""
        script = self._program.script
        return script is not None and site.module == MAIN and script.is_guarded(site.use.line)

    def _find_changes(self, candidates: Iterable[Variable]) -> Iterator[Change]:
        variables = [one for one in dict.fromkeys(candidates) if one not in self._compared]
        self._compared.update(variables)
        try:
            changes = find_changes(variables, self._program.run_as_inherited) if variables else []
        except (ComparisonFailed, ForkFailed):
            self._changed.update((str(one), set()) for one in variables)
            self._router.refuse(reasons.UNCOMPARED_SETTING.about(variables[0]))
            return
        for change in changes:
            found = self._changed.setdefault(str(change.variable), set())
            if change.keys not in found:  # the source and the values may show the same one
                found.add(change.keys)
                yield change

    def _report_opaque(self, site: Site, state: State) -> None:
        """Report the variables that seem unchanged only because nothing can be read from their values."""
        replaced = site.list_replaced(state.search.names)
        unchanged = {one.address: one for one in replaced if str(one) not in self._changed}
        if unchanged:
            found = self._program.run_as_inherited(functools.partial(describe_variables, list(unchanged)))
            for address, description in found.items():
                if is_opaque(description):
                    self._router.refuse(reasons.UNCOMPARED_SETTING.about(unchanged[address]))

    def _find_obstacle(self, change: Change, sites: Sequence[Site], uncertain: Collection[str]) -> Obstacle | None:
        name = str(change.variable)
        if name in uncertain:
            return reasons.DIVERGING_SETTING.about(name)
        if self._program.script is not None and not change.variable.is_named:  # the main block may have set it
            return reasons.DIVERGING_SETTING.about(name)
        if change.data is None or any(map(is_own, change.list_modules())):
            return reasons.UNSENDABLE_SETTING.about(name)
        if change.may_be_secret(sites) or self._swarm.settings.secrets.has_secret(change.data):
            return reasons.SECRET_SETTING.about(name)
        return None

    def _report_unseen(self, site: Site, state: State) -> None:
        """Report a setter or a registration that the script has certainly called, and whose effect was not found.

        If a library has got the program's own code, the variables that were found show only a part of the effect.
        """
        if site.target.path[-1] in state.search.names:  # calls repeat it
            return
        has_run = site.module == MAIN and not site.use.function and site.use.line < state.line
        is_seen = any(one.setter or str(one) in self._changed for one in site.variables)
        is_missing = has_run and not is_seen
        if site.is_registration and (is_missing or (is_seen and site.passes_own_code())):
            self._router.refuse(reasons.REGISTRATION.about(site.target))
        elif site.is_setter and is_missing and not is_harmless_setter(site.target.path[-1]):
            # If its source names variables, it may only have repeated their defaults.
            self._router.refuse(reasons.SETTER.about(site.target)._replace(is_doubt=bool(site.variables)))


def is_harmless_setter(name: str) -> bool:
    """Judge a name by its whole words. ``log`` alone may mean a logarithm, unless it is the last one."""
    words = "_".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)).lower().removeprefix("set")
    return _HARMLESS_SETTER.search(f"_{words}_") is not None


def _build_layer(changes: Sequence[Change], state: State) -> Layer | None:
    steps = {str(change.variable): b"" for change in changes}
    for change in changes:
        steps[str(change.variable)] += pickle_alone(*change.build_step())
        state.search.modules.update(change.list_modules())
    for name, data in steps.items():
        state.add_fingerprint(f"the setting {name}", data)
    return Layer(b"".join(steps.values()), sorted(steps), []) if steps else None


def find_differing(
    variables: Sequence[Variable], first: Mapping[Address, Description], second: Mapping[Address, Description]
) -> Variable | None:
    """Return a variable that two runs have changed in different ways. One without a description is unchanged."""
    variables = list(select_settings(variables))
    addresses = tuple(dict.fromkeys(variable.address for variable in variables))
    try:
        old, new = (set(list_changes(variables, addresses, one)) for one in (first, second))
    except ComparisonFailed:
        return variables[0]
    return min((change.variable for change in old ^ new), key=str, default=None)


def is_used(state: State, imported: Iterable[Distribution], module: str) -> bool:
    """Return whether calls can reach a package, or name a part of the standard library."""
    package = module.partition(".")[0]
    if package in sys.stdlib_module_names:
        return any(one.partition(".")[0].lstrip("_") == package.lstrip("_") for one in state.search.modules)
    return bool(_select_used({module}, imported))


def _select_used(modules: set[str], imported: Iterable[Distribution]) -> set[str]:
    """Return those of some modules that belong to Python, or to a package that the calls can reach."""
    used = {module for module in modules if module.partition(".")[0] in sys.stdlib_module_names}
    if modules - used:
        required = list_required(imported).values()
        reachable = {*required, *list_referenced(required)}
        used.update(module for module in modules - used if find_distribution(module) in reachable)
    return used
