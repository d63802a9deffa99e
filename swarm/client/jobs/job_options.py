"""The options that every job has, whatever its tasks do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import attrs
import msgspec

from swarm.client.jobs.common_options import (
    ACCEPTANCE,
    BUDGET,
    LABEL,
    NAME,
    REWARD,
    SETTLE,
    TRUST_ALL_WORKERS,
    TRUSTED_ONLY,
)
from swarm.client.jobs.option_types import Option
from swarm.client.jobs.validation import Interface, InvalidOption, is_set, parse_option, spell_option

if TYPE_CHECKING:
    from swarm.model import Settle
    from swarm.wire import AcceptedBy, Submission

MAX_NAME_CHARS: Final = 64
#: The declaration of each field of ``JobOptions``.
_DECLARATIONS: Final[Mapping[str, Option]] = {
    "name": NAME,
    "labels": LABEL,
    "trusted_only": TRUSTED_ONLY,
    "trust_all_workers": TRUST_ALL_WORKERS,
    "acceptance": ACCEPTANCE,
    "reward_wei": REWARD,
    "budget_wei": BUDGET,
    "settle": SETTLE,
}


@attrs.frozen(kw_only=True)
class JobOptions:
    """A job's name, the workers that may run it, and how its results are accepted and paid for.

    Attributes:
        reward_wei: The reward per task, or 0 if the job is unpaid.
        interface: The origin of the values.
    """

    name: str | None = None
    labels: tuple[str, ...] = ()
    trusted_only: bool = False
    trust_all_workers: bool = False
    acceptance: AcceptedBy | None = None
    reward_wei: int = 0
    budget_wei: int | None = None
    settle: Settle | None = None
    interface: Interface = "python"

    @classmethod
    def parse(
        cls,
        *,
        name: str | None,
        labels: list[str],
        trusted_only: bool,
        acceptance: AcceptedBy | None,
        reward: str | None,
        budget: str | None,
        settle: Settle | str | None,
    ) -> JobOptions:
        """Validate a Python caller's arguments, or raise ``InvalidOption``."""
        arguments = [
            (NAME, name),
            (LABEL, labels),
            (TRUSTED_ONLY, trusted_only),
            (ACCEPTANCE, acceptance),
            (REWARD, reward),
            (BUDGET, budget),
            (SETTLE, settle),
        ]
        parsed = {}
        for option, value in arguments:
            if is_set(option, value):
                _, parsed[option.name] = parse_option(option, value, "python")
        options = cls.from_parsed(parsed, "python")
        options.check_payment()
        return options

    @classmethod
    def from_parsed(cls, values: Mapping[str, Any], interface: Interface) -> JobOptions:
        """Select these options from parsed values, which are keyed by the names of their declarations."""
        fields = {field: values[option.name] for field, option in _DECLARATIONS.items() if option.name in values}
        return cls(**fields, interface=interface)

    @property
    def needs_workers(self) -> bool:
        """Whether the options would be meaningless for calls on the caller's own machine."""
        return bool(self.reward_wei or self.labels or self.is_spot_checked)

    @property
    def is_spot_checked(self) -> bool:
        return self.acceptance == "spot-check"

    @property
    def allows_any_worker(self) -> bool:
        return self.trust_all_workers and not self.trusted_only

    def check_payment(self) -> None:
        """Raise ``InvalidOption`` if there is a budget or a payment method, but no reward."""
        if not self.reward_wei and (self.budget_wei is not None or self.settle):
            budget, settle, reward = (spell_option(option, self.interface) for option in (BUDGET, SETTLE, REWARD))
            message = f"{budget} and {settle} require {reward}"
            raise InvalidOption(REWARD.name, message, hint=f"example: {reward} 20gwei")

    def apply_to(self, submission: Submission) -> Submission:
        """Return a submission with the options of the job as a whole. Its tasks carry the labels and the reward."""
        name = self.name or submission.name
        return msgspec.structs.replace(
            submission,
            name=name and name[:MAX_NAME_CHARS],
            acceptance=self.acceptance,
            trusted_only=self.trusted_only,
            trust_all_workers=self.trust_all_workers,
            budget_wei=None if self.budget_wei is None else str(self.budget_wei),
            settle=self.settle,
        )
