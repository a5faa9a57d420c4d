"""Planted bugs of directory ids: new disks, and replacements of voters."""

from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import UUID

from controller.active.voter_changes import VoterChanges
from controller.quorum.disk import startup_recovery
from controller.quorum.disk.bounds import Bounds, read_bounds
from controller.quorum.disk.startup_recovery import _StartupRecovery
from controller.quorum.wire.messages import WireRequest
from controller.quorum.wire.service import QuorumService
from controller.raft.membership import Refused
from controller.raft.messages import Request
from controller.raft.voters import AddVoter, ReplicaKey, Voter
from klamm import directory
from klamm.common.ids import LOG_START, DirectoryId, NodeId
from klamm.directory import MetaProperties
from klamm.storage.files import Files
from klamm.v1 import quorum_pb2 as pb
from tests.sim.planting import Mutant, Patch


def _a_new_disk_has_no_doubts() -> list[Patch]:
    """A node with a new disk need not recover before it votes."""
    honest = read_bounds

    def read(*where: Any) -> Bounds | None:
        bounds = honest(*where)
        new = bounds is not None and bounds.end_offset == LOG_START
        return Bounds() if new else bounds

    return [(startup_recovery, "read_bounds", read)]


def _doubts_for_one_life() -> list[Patch]:
    """The reason to recover is forgotten at the next start."""
    honest = _StartupRecovery._make_durable

    def make_durable(self: _StartupRecovery, *rest: Any) -> None:
        honest(self, *rest)
        bounds = self._file.bounds
        self._file.write_now(replace(bounds, recovery_reason=""))
        self._file.bounds = bounds

    return [(_StartupRecovery, "_make_durable", make_durable)]


def _a_disk_is_its_nodes() -> list[Patch]:
    """A new disk gets the same directory id, derived from the node id."""
    honest = directory._format

    def format_(
        files: Files, path: Path, cluster_id: str | None, node_id: NodeId, *_: object
    ) -> MetaProperties:
        return honest(files, path, cluster_id, node_id, DirectoryId(UUID(int=node_id)))

    return [(directory, "_format", format_)]


def _whoever_has_the_id_asks() -> list[Patch]:
    """The directory id in a request is ignored, so that a new disk counts as the voter."""
    honest = QuorumService.validate

    def validate(
        self: QuorumService, request: WireRequest
    ) -> tuple[ReplicaKey, Request] | pb.QuorumError.ValueType:
        understood = honest(self, request)
        if isinstance(understood, int):
            return understood
        sender, asked = understood
        voter = self._driver.state.voters.find(sender.node_id)
        if voter is not None and voter.directory_id is not None:
            sender = ReplicaKey(node_id=sender.node_id, directory_id=voter.directory_id)
        return sender, asked

    return [(QuorumService, "validate", validate)]


def _the_last_one_takes_its_place() -> list[Patch]:
    """Any disk other than the voter's counts as new, even one that the node had before."""
    honest = VoterChanges._complete_voter
    asked = VoterChanges._replacement_refusal

    def filled_voter(
        self: VoterChanges,
        voter: Voter,
        since: ReplicaKey | None = None,
        excluded: Collection[ReplicaKey] = (),
    ) -> Voter:
        return honest(self, voter, None, tuple(excluded)[:1])

    def not_replaceable(self: VoterChanges, addition: AddVoter) -> Refused | None:
        voter = addition.voter
        key = ReplicaKey(node_id=voter.node_id, directory_id=voter.directory_id)
        removed = key in self._quorum.voters.removed
        return self._quorum.not_ready(key) if removed else asked(self, addition)

    return [
        (VoterChanges, "_complete_voter", filled_voter),
        (VoterChanges, "_replacement_refusal", not_replaceable),
    ]


MUTANTS = (
    Mutant(
        "new disk needs no recovery",
        "a controller with a new disk votes without a recovery",
        _a_new_disk_has_no_doubts,
        "wiped",
    ),
    Mutant(
        "reason to recover is forgotten",
        "a restart forgets that the controller must recover",
        _doubts_for_one_life,
        "wiped",
    ),
    Mutant(
        "directory id from the node id",
        "a new disk gets the directory id of the lost one",
        _a_disk_is_its_nodes,
        "wiped",
    ),
    Mutant(
        "directory id in requests is ignored",
        "a controller with a new disk counts as the voter",
        _whoever_has_the_id_asks,
        "wiped",
    ),
    Mutant(
        "replaced by a former disk",
        "a voter's disk can be replaced by one that the node had before",
        _the_last_one_takes_its_place,
        "repeated-replacement",
    ),
)
