"""The report of a campaign of sequences."""

from collections import Counter
from dataclasses import dataclass, field

from tests.damage.tally import Tally


@dataclass
class Sequences(Tally):
    """The report of a lab campaign.

    - ``cases``: the number of sequences
    - ``deaths``: host failures by ``COMMAND: STEP``; ``runs_with_death`` is their sum
    - ``failed_suggestions``: suggested commands that failed, even if another one then worked
    - ``errors``: failures of the campaign itself or of the lab
    """

    schema: str = "requorum/LabFaultCampaign/v1"
    runs: int = 0
    runs_with_death: int = 0
    typed: int = 0
    dead_ends: int = 0
    crashes: int = 0
    lost_writes: int = 0
    errors: int = 0
    commands: Counter[str] = field(default_factory=Counter)
    deaths: Counter[str] = field(default_factory=Counter)
    mistakes: Counter[str] = field(default_factory=Counter)
    failed_suggestions: Counter[str] = field(default_factory=Counter)
    findings: list[dict[str, str]] = field(default_factory=list)

    @property
    def failed(self) -> bool:
        """Whether the campaign has any findings or errors."""
        return bool(self.findings or self.errors)

    @property
    def found(self) -> list[str]:
        """Each finding, with its transcript and the command that replays it."""
        return [
            f"{finding['kind']} {finding['seed']}: {finding['what']}\n{finding['transcript']}\nreplay: {finding['replay']}"
            for finding in self.findings
        ]

    @property
    def summary(self) -> str:
        """A one-line summary."""
        return (
            f"{self.cases} sequences, {self.runs} runs, {self.runs_with_death} host failures at "
            f"{len(self.deaths)} different steps, {self.dead_ends} dead ends, {self.crashes} crashes, "
            f"{self.lost_writes} with lost writes, {self.errors} errors"
        )
