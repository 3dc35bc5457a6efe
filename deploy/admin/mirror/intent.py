"""What a target records about a source: which volumes it should have, and the options of the
rounds. Health, `verify` and `promote` judge the copies against it."""

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct, field

from ..recovery.manifest import SavedReferral

KEEP = 24


class Intent(Struct):
    cluster: str
    source: str
    """The SOURCE by which the last round has reached that cluster."""
    format: Literal[1] = 1
    selected: list[str] | None = None
    """All names that --volume has given; None: a round has run without that option."""
    excluded: list[str] = field(default_factory=list)
    keep: int = KEEP
    every_ms: int = 0
    volumes: dict[str, int] = field(default_factory=dict)
    """The roots of the volumes that the source served at the last contact, by name."""
    retired: list[str] = field(default_factory=list)
    """Those of them that were retired then, or that `demote` was about to retire."""
    referrals: list[SavedReferral] = field(default_factory=list)
    refusals: dict[str, str] = field(default_factory=dict)
    """Why the last round for a volume did not admit it."""
    is_promoted: bool = False
    """A volume was promoted since the last round, so no further copy is expected."""

    def wants(self, name: str) -> bool:
        return name not in self.excluded and (self.selected is None or name in self.selected)

    def choose(self, names: Sequence[str], excluded: Sequence[str]) -> None:
        """Apply --volume and --exclude. The first never narrows the selection: one round for a
        single volume must not end the watch over the others."""
        if not names:
            self.selected = None
        elif self.selected is not None:
            self.selected = sorted({*self.selected, *names})
        self.excluded = sorted({*self.excluded, *excluded} - {*names})
