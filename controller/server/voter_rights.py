"""Rejects ACL changes that would lock the controllers out of their own quorum.

A locked-out quorum could not commit the fix. The leader learns each follower's principal from its
fetch stream. See docs/decisions/065-rights-of-the-quorum.md.
"""

from collections.abc import Callable

from controller.quorum.quorum import Quorum
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.common.persistent_map import Map
from klamm.config.listeners import normalize_address
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import AclOperation, AclResourceType
from klamm.security.acls import Acls, Authorizer, Requester
from klamm.security.principals import Principals


class VoterRights:
    """Tracks each voter's principal, and checks ACL changes against those principals."""

    def __init__(
        self, config: AuthorizerConfig, quorum: Quorum, own_principals: Callable[[], Principals]
    ) -> None:
        """Start tracking the voters' principals.

        `own_principals` returns the names under which this controller authenticates to its peers.
        """
        self._config = config
        self._quorum = quorum
        self._own_principals = own_principals
        self._streams: dict[object, tuple[NodeId, Requester]] = {}

    def add_stream(self, node_id: NodeId, requester: Requester) -> Callable[[], object]:
        """Record the principal behind a fetch stream. Call the returned function when it closes."""
        stream = object()
        self._streams[stream] = node_id, requester
        return lambda: self._streams.pop(stream)

    def check(self, before: Acls, after: Acls) -> None:
        """Check that a majority of the voters could still communicate after an ACL change.

        Raises:
            ApiError: POLICY_VIOLATION if some voters would lose CLUSTER_ACTION, and the connected
                voters that keep it would not form a majority.
        """
        requesters = self._requesters()
        if len(requesters) == 1:
            return  # A single voter calls nobody.
        kept = self._allowed(requesters, after)
        lost = sorted(self._allowed(requesters, before) - kept)
        if lost and len(kept) <= len(requesters) // 2:
            principals = sorted(
                {requester.principal for voter in lost for requester in requesters[voter]}
            )
            raise ApiError(
                ErrorCode.POLICY_VIOLATION,
                f"controllers {', '.join(map(str, lost))} would lose CLUSTER_ACTION on the "
                "cluster, and the rest would not form a majority. Grant it to "
                f"{'; '.join(principals)} first, in one request, or add them to super.users",
            )

    def _requesters(self) -> dict[NodeId, set[Requester]]:
        """Return each voter's principals and hosts. The set is empty for a disconnected voter."""
        voters = self._quorum.voters
        requesters = {node_id: set[Requester]() for node_id in voters.ids}
        for node_id, requester in self._streams.values():
            if node_id in requesters:
                requesters[node_id].add(requester)
        if (me := voters.find(self._quorum.node_id)) is not None:
            # We do not know which source address our peers see. Try their hosts as well as our own,
            # since we may share a machine.
            hosts = {requester.host for _, requester in self._streams.values()}
            hosts.add("" if me.endpoint is None else normalize_address(me.endpoint.host))
            principal, former = self._own_principals()
            requesters[me.node_id] = {Requester(principal, host, former) for host in hosts}
        return requesters

    def _allowed(self, requesters: dict[NodeId, set[Requester]], acls: Acls) -> set[NodeId]:
        cluster = AclResourceType.CLUSTER
        cluster_acls = Map({entry: None for entry in acls if entry.resource_type is cluster})
        allows = Authorizer(self._config, lambda: cluster_acls).allows
        return {
            voter
            for voter, voter_requesters in requesters.items()
            if any(
                allows(requester, AclOperation.CLUSTER_ACTION, cluster)
                for requester in voter_requesters
            )
        }
