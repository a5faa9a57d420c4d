"""Planted bugs of snapshots in the quorum's I/O code."""

from controller.quorum.applier import Applier
from controller.quorum.state_machine import StateMachine
from klamm.common.ids import OffsetAndEpoch
from klamm.storage.snapshot import PartFile
from tests.sim.planting import Mutant, Patch


def _named_before_it_is_durable() -> list[Patch]:
    def finish(self: PartFile) -> None:
        self._files.rename(self._path, self._path.with_suffix(""))
        self._files.sync_directory(self._path.parent)

    return [(PartFile, "finish", finish), (PartFile, "sync", lambda self: None)]


def _applied_stays() -> list[Patch]:
    """After a snapshot was loaded, records that it includes are applied again."""
    honest = Applier._load

    async def load(self: Applier, machine: StateMachine, snapshot_id: OffsetAndEpoch) -> None:
        applied = self.applied
        await honest(self, machine, snapshot_id)
        self.applied = applied

    return [(Applier, "_load", load)]


MUTANTS = (
    Mutant(
        "snapshot renamed before its fsync",
        "a snapshot gets its name before its content is synced",
        _named_before_it_is_durable,
        "fresh-snapshot",
    ),
    Mutant(
        "records are applied twice",
        "records that a loaded snapshot includes are applied again",
        _applied_stays,
    ),
)
