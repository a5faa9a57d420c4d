"""A node's data directory on a simulated disk, and the disks that the node had before.

A new disk is formatted by an administrator (`kafka-storage`), or by the node itself. In the second
case, the node cannot know whether it has lost a disk with data, and must first recover
(controller/first_start.py). A lost disk is replaced by an empty one, which gets another directory
id.
"""

from pathlib import Path
from random import Random
from uuid import UUID

from controller.quorum.disk.bounds import read_bounds
from controller.quorum.disk.startup_recovery import mark_new_disk
from klamm import directory
from klamm.common.ids import DirectoryId, NodeId
from klamm.directory import is_new
from tests.sim.disk import SimFiles

CLUSTER = "simulated"
DIRECTORY = Path("/metadata")
DISKS_MAX = 1_000
"""Maximum number of disks that one node may have in a run."""


class Disk:
    """The current disk of a node, and the logs of its former disks."""

    def __init__(self, node_id: int, rng: Random) -> None:
        self.formats_itself = False
        """Whether the node formats a new disk itself, because no administrator does."""
        self._node_id = NodeId(node_id)
        self._rng = rng
        self._count = 0
        self._known: DirectoryId | None = None
        self._gone: dict[DirectoryId, bytes] = {}
        """The durable logs of former disks."""
        self.files = SimFiles(rng)

    @property
    def directory_id(self) -> DirectoryId | None:
        """The id of the data directory; None if it is not formatted yet."""
        return self._known

    def open(self, *, is_configured_voter: bool) -> DirectoryId:
        """Load the data directory's id, and format the directory if it is new, as a controller does
        before it reads its log (controller/app.py).

        Raises:
            OSError, StartError.
        """
        if self.formats_itself and is_configured_voter and is_new(self.files, DIRECTORY):
            mark_new_disk(self.files, DIRECTORY)
        self.files.make_directory(DIRECTORY)
        found = directory._load(self.files, DIRECTORY, CLUSTER, self._node_id)
        if found is None:
            drawn = self._draw_id()
            found = directory._format(self.files, DIRECTORY, CLUSTER, self._node_id, drawn)
        self._known = found.directory_id
        return found.directory_id

    def lose(self) -> None:
        """Replace the disk by an empty one."""
        self._bury()
        before = self.files
        self.files = SimFiles(self._rng)
        self.files.scatters = before.scatters
        self._known = None

    def holds(self, data: bytes, directory_id: DirectoryId | None) -> bool:
        """Whether the durable log on the disk with this id contains these bytes, or did so until
        the disk was lost. Without an id, any disk of the node counts."""
        gone = self._gone.items()
        if any(data in log for disk_id, log in gone if directory_id in (None, disk_id)):
            return True
        return directory_id in (None, self._known) and data in self._log()

    @property
    def recovery_reason(self) -> str:
        """Why this node must recover before it may vote, as its disk says; empty if it may."""
        bounds = read_bounds(self.files, DIRECTORY)
        return "" if bounds is None else bounds.recovery_reason

    def _draw_id(self) -> DirectoryId:
        self._count += 1
        return DirectoryId(UUID(int=DISKS_MAX * self._node_id + self._count))

    def _bury(self) -> None:
        if self._known is not None:
            self._gone[self._known] = self._log()

    def _log(self) -> bytes:
        durable = self.files.durable().items()
        return b"".join(content for path, content in durable if path.suffix == ".log")
