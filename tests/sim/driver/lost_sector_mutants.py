"""Planted bugs of sectors that were not written before a power cut, and read as zeros."""

from klamm.storage import recovery
from klamm.storage.lost_sectors import was_not_written
from klamm.storage.recovery import Recoverer
from tests.sim.planting import Mutant, Patch


def _holes_are_damage() -> list[Patch]:
    return [(recovery, "was_not_written", lambda *_: False)]


def _holes_are_never_damage() -> list[Patch]:
    """Sectors of zeros always count as a torn write, even where the data is known to have been
    durable."""

    def was_not_synced(self: Recoverer, at: int, position: int, damaged: bytes) -> bool:
        return was_not_written(damaged, position, self._end)

    return [(Recoverer, "_was_not_synced", was_not_synced)]


MUTANTS = (
    Mutant(
        "missing sectors count as damage",
        "sectors that were not written before a power cut count as damage",
        _holes_are_damage,
        "blackout",
    ),
    Mutant(
        "zeros never count as damage",
        "sectors of zeros count as a torn tail even if the data was durable",
        _holes_are_never_damage,
        "rot",
    ),
)
