"""Fake controllers with prepared responses, which record their requests."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from klamm.common.errors import KlammError, UnreachableError
from klamm.common.identity import Identity
from klamm.common.ids import Offset
from klamm.quorum_status.survey import OwnView, Survey
from klamm.rpc.status import CompactedError
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.quorum_pb2 import DescribeQuorumRequest, DescribeQuorumResponse
from klamm_tools.cli.network import Network

HEADER = metadata.ResponseHeader(
    offset=42, epoch=3, leader_id=2, responder_id=1, cluster_id="the-cluster"
)


@dataclass
class FakeControllers:
    addresses: list[str] = field(default_factory=list)
    down: bool = False
    asked: list[Any] = field(default_factory=list)
    results: list[Any] = field(default_factory=list)
    topics: list[metadata.Topic] = field(default_factory=list)
    brokers: list[metadata.Broker] = field(default_factory=list)
    events: list[metadata.WatchEvent] = field(default_factory=list)
    voters: Sequence[int] = (2,)
    quorum: DescribeQuorumResponse = field(default_factory=DescribeQuorumResponse)
    survey: Survey | None = None
    """What the controllers say about themselves, even if the quorum is `down`. By default, they
    confirm the leader, or do not respond if it is `down`."""
    watch_ends: Exception = field(
        default_factory=lambda: AssertionError("a dump ends where the log ended as it began")
    )
    begins_at: Offset = Offset(0)  # noqa: RUF009 - an int
    """The first offset of the log."""
    backups: list[bytes] = field(default_factory=list)
    """The chunks of each attempt of a backup."""
    refusal: KlammError | None = None
    """The error for a transfer."""

    def network(self) -> Network:
        def connect(addresses: Sequence[str]) -> "FakeControllers":
            self.addresses = list(addresses)
            return self

        def find(bootstrap_servers: str, timeout_s: float) -> tuple[Sequence[str], Identity]:
            return (f"controller-of-{bootstrap_servers}",), Identity()

        return Network(connect=connect, find_controllers=find)

    def _hear(self, request: object) -> None:
        if self.down:
            raise UnreachableError("nobody led in time")
        self.asked.append(request)

    async def close(self) -> None:
        self.asked.append("close")

    async def incremental_alter_configs(
        self, request: admin.IncrementalAlterConfigsRequest, timeout_ms: int
    ) -> admin.IncrementalAlterConfigsResponse:
        self._hear(request)
        return admin.IncrementalAlterConfigsResponse(results=self.results)

    async def create_partitions(
        self, request: admin.CreatePartitionsRequest, timeout_ms: int
    ) -> admin.CreatePartitionsResponse:
        self._hear(request)
        return admin.CreatePartitionsResponse(results=self.results)

    async def alter_partition_reassignments(
        self, request: admin.AlterPartitionReassignmentsRequest, timeout_ms: int
    ) -> admin.AlterPartitionReassignmentsResponse:
        self._hear(request)
        return admin.AlterPartitionReassignmentsResponse(results=self.results)

    async def delete_topics(
        self, request: admin.DeleteTopicsRequest, timeout_ms: int
    ) -> admin.DeleteTopicsResponse:
        self._hear(request)
        return admin.DeleteTopicsResponse(results=self.results)

    async def change_voters(
        self, request: admin.ChangeVotersRequest, timeout_ms: int
    ) -> admin.ChangeVotersResponse:
        self._hear(request)
        (answer,) = self.results
        assert isinstance(answer, admin.ChangeVotersResponse)
        return answer

    async def transfer_leadership(
        self, request: admin.TransferLeadershipRequest, timeout_ms: int
    ) -> admin.TransferLeadershipResponse:
        self._hear(request)
        if self.refusal is not None:
            raise self.refusal
        return admin.TransferLeadershipResponse(
            former_leader_id=2, leader_id=request.voter_id, leader_epoch=4, took_ms=7
        )

    async def identify(self, timeout_ms: int) -> Identity:
        return Identity(HEADER.cluster_id)

    async def describe_cluster(
        self, request: metadata.DescribeClusterRequest, timeout_ms: int
    ) -> metadata.DescribeClusterResponse:
        self._hear(request)
        return metadata.DescribeClusterResponse(
            header=HEADER,
            controllers=self._controllers(),
            brokers=self.brokers,
            topic_count=len(self.topics),
            partition_count=6,
        )

    async def describe_features(
        self, request: metadata.DescribeFeaturesRequest, timeout_ms: int
    ) -> metadata.DescribeFeaturesResponse:
        self._hear(request)
        return metadata.DescribeFeaturesResponse(header=HEADER)

    async def find_controller(
        self, request: metadata.FindControllerRequest, timeout_ms: int
    ) -> metadata.FindControllerResponse:
        self._hear(request)
        return metadata.FindControllerResponse(header=HEADER, controllers=self._controllers())

    def _controllers(self) -> list[metadata.Controller]:
        return [
            metadata.Controller(node_id=voter, grpc=f"c{voter}:9093", active=voter == 2)
            for voter in self.voters
        ]

    async def describe_quorum(
        self, timeout_ms: int
    ) -> metadata.MetadataServiceDescribeQuorumResponse:
        self._hear("describe quorum")
        header = metadata.ResponseHeader(responder_id=HEADER.responder_id)
        return metadata.MetadataServiceDescribeQuorumResponse(header=header, quorum=self.quorum)

    async def describe_quorum_by_leader(self, timeout_ms: int) -> DescribeQuorumResponse:
        self._hear("describe quorum")
        return self.quorum

    async def has_leader(self, timeout_ms: int) -> bool:
        """Without a `survey`, the command goes on to its own request, which fails."""
        return self.survey is None or not self.down

    async def describe_controllers(
        self, timeout_ms: int, request: DescribeQuorumRequest | None = None
    ) -> Survey:
        if self.survey is not None:
            return self.survey
        if self.down:
            return Survey(failures=dict.fromkeys(self.addresses, "timed out"))
        description = DescribeQuorumResponse()
        description.CopyFrom(self.quorum)
        if not description.current_voters:
            description.leader_id = HEADER.leader_id
            description.leader_epoch = HEADER.epoch
        description.responder_id = description.leader_id
        voters = [voter.node_id for voter in description.current_voters] or self.voters
        leader = OwnView(
            id=description.leader_id,
            address=f"c{description.leader_id}:9093",
            epoch=description.leader_epoch,
            leader_id=description.leader_id,
            is_confirmed=True,
            voters={voter: f"c{voter}:9093" for voter in voters},
            description=description,
        )
        return Survey((leader,))

    async def list_brokers(
        self, request: metadata.ListBrokersRequest, timeout_ms: int
    ) -> metadata.ListBrokersResponse:
        self._hear(request)
        return metadata.ListBrokersResponse(header=HEADER, brokers=self.brokers)

    async def list_topics(
        self, request: metadata.ListTopicsRequest, timeout_ms: int
    ) -> metadata.ListTopicsResponse:
        self._hear(request)
        listed = (metadata.TopicListing(name=topic.name) for topic in self.topics)
        return metadata.ListTopicsResponse(header=HEADER, topics=listed)

    async def describe_topics(
        self, request: metadata.DescribeTopicsRequest, timeout_ms: int
    ) -> metadata.DescribeTopicsResponse:
        self._hear(request)
        known = {topic.name: topic for topic in self.topics}
        return metadata.DescribeTopicsResponse(
            header=HEADER,
            topics=[known[name] for name in request.names or known if name in known],
            unknown_names=[name for name in request.names if name not in known],
        )

    async def watch(
        self,
        from_offset: Offset,
        progress_interval_ms: int,
        timeout_ms: int,
        kinds: Sequence[str] = (),
        allow_stale: bool = False,
    ) -> AsyncIterator[metadata.WatchResponse]:
        self._hear(from_offset)
        if from_offset < self.begins_at:
            raise CompactedError(self.begins_at)
        yield metadata.WatchResponse(header=metadata.ResponseHeader(offset=40))
        events = [event for event in self.events if event.offset >= from_offset]
        yield metadata.WatchResponse(header=HEADER, events=events)
        raise self.watch_ends

    async def backup(self, timeout_ms: int) -> AsyncIterator[metadata.BackupResponse]:
        self._hear("backup")
        for data in self.backups:
            half = len(data) // 2
            yield metadata.BackupResponse(header=HEADER, chunk=data[:half], record_count=1)
            rest = data[half:]
            yield metadata.BackupResponse(position=half, chunk=rest, record_count=2, last=True)
