"""The part of a controller's configuration that concerns the quorum."""

from dataclasses import dataclass, replace
from pathlib import Path

from controller.quorum.disk.known_voters import HasPeers, IsVoter, has_peers_check, is_voter_check
from controller.quorum.wire.addresses import FIRST_BOOTSTRAP
from controller.raft.claims import RESTART_WAIT_MS
from controller.raft.state import RaftConfig
from controller.raft.voters import Voter, VoterSet
from klamm.common.ids import DirectoryId, NodeId
from klamm.config.controller import ControllerConfig
from klamm.metadata.records import Endpoint
from klamm.rpc.liveness import FOLLOWER_FETCH_WAIT_MS

FETCH_BYTES_MAX = 1024 * 1024
"""Size limit for a response to a voter's fetch. The first batch is sent even if it is larger."""


SEGMENT_SIZE_DIVISOR = 4
SEGMENT_BYTES_MIN = 1024 * 1024
"""Segments are capped at `metadata.max.retention.bytes` / SEGMENT_SIZE_DIVISOR, but the cap is
never below this size. Retention needs small segments, because it can delete only whole, inactive
ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumConfig:
    """The settings that `Quorum` needs."""

    raft: RaftConfig
    cluster_id: str
    metadata_log_dir: Path
    segment_bytes: int
    request_timeout_ms: int
    bootstrap: tuple[str, ...] = ()
    """`host:port` of the bootstrap servers, for controllers that are not voters yet."""
    has_static_voters: bool = False
    """Whether `raft.voters` came from controller.quorum.voters rather than
    `kafka-storage format`."""

    @property
    def has_peers(self) -> HasPeers:
        """A function that returns whether there are other voters.

        It uses the voter set on disk, or the configured voters if the disk has none.
        """
        others = any(node_id != self.raft.me for node_id in self.raft.voters.ids)
        return has_peers_check(self.raft.me, configured=others or bool(self.bootstrap))

    @property
    def is_voter(self) -> IsVoter:
        """A function that returns whether this node is a voter.

        It uses the voter set on disk, or the configured voters if the disk has none.
        """
        return is_voter_check(self.raft.key, self.raft.voters)

    @staticmethod
    def from_config(config: ControllerConfig, directory_id: DirectoryId) -> "QuorumConfig":
        """Extract the quorum's settings. `directory_id` identifies the metadata log directory."""
        voters = (
            Voter(
                node_id=voter.voter_id,
                endpoint=Endpoint(name=config.listener.name, host=voter.host, port=voter.port),
            )
            for voter in config.controller_quorum_voters
        )
        voter_set = VoterSet(tuple(voters))
        me = voter_set.find(config.node_id)
        advertised = config.advertised
        advertised_listeners = config.settings.members("advertised.listeners")
        servers = config.controller_quorum_bootstrap_servers
        raft = RaftConfig(
            me=config.node_id,
            directory_id=directory_id,
            voters=voter_set,
            endpoint=Endpoint(name=advertised.name, host=advertised.host, port=advertised.port)
            if me is None
            or any(
                entry.upper().startswith(f"{advertised.name}:") for entry in advertised_listeners
            )
            else me.endpoint,
            bootstrap=tuple(NodeId(FIRST_BOOTSTRAP - index) for index, _ in enumerate(servers)),
            election_timeout_ms=config.controller_quorum_election_timeout_ms,
            fetch_timeout_ms=config.controller_quorum_fetch_timeout_ms,
            election_backoff_max_ms=config.controller_quorum_election_backoff_max_ms,
            retry_backoff_ms=max(1, config.controller_quorum_retry_backoff_ms),
            retry_backoff_max_ms=config.controller_quorum_retry_backoff_max_ms,
            fetch_bytes_max=FETCH_BYTES_MAX,
            fast_failover=config.fast_failover_enable,
            restart_wait_ms=RESTART_WAIT_MS,
        )
        if config.fast_failover_enable:
            raft = replace(raft, fetch_wait_max_ms=FOLLOWER_FETCH_WAIT_MS)
        return QuorumConfig(
            raft=raft,
            has_static_voters=bool(config.settings.members("controller.quorum.voters")),
            cluster_id=config.cluster_id,
            metadata_log_dir=Path(config.metadata_log_dir),
            segment_bytes=_segment_bytes(config),
            request_timeout_ms=config.controller_quorum_request_timeout_ms,
            bootstrap=servers,
        )


def _segment_bytes(config: ControllerConfig) -> int:
    retention_bytes = config.metadata_max_retention_bytes
    if retention_bytes < 0:
        return config.metadata_log_segment_bytes
    bytes_max = max(retention_bytes // SEGMENT_SIZE_DIVISOR, SEGMENT_BYTES_MIN)
    return min(config.metadata_log_segment_bytes, bytes_max)
