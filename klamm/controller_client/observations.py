"""Records what a client last saw at each address, so that its error messages can be specific."""

from collections.abc import Iterable

from klamm.common.ids import NO_NODE
from klamm.quorum_status import wording
from klamm.quorum_status.status import QuorumState, QuorumStatus, combine
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1.metadata_pb2 import FindControllerResponse

RESPONDERS_MAX = 9
"""The most controllers that are remembered for one address, which may be a load balancer's."""


class Observations:
    def __init__(self) -> None:
        self._responses: dict[str, dict[int, FindControllerResponse]] = {}
        """For each address, the latest response of each controller there, since the last
        failure."""
        self._failures: dict[str, str] = {}

    def record_response(self, address: str, response: FindControllerResponse) -> None:
        self._failures.pop(address, None)
        responses = self._responses.setdefault(address, {})
        if len(responses) > RESPONDERS_MAX:
            responses.clear()
        responses[response.header.responder_id] = response

    def record_failure(self, address: str, problem: str) -> None:
        """`problem` is a phrase such as "connection refused"."""
        self._responses.pop(address, None)
        self._failures[address] = problem

    def has_failed(self, address: str) -> bool:
        """Whether the latest thing seen at this address is a failure."""
        return address in self._failures

    def forget(self, address: str) -> None:
        self._responses.pop(address, None)
        self._failures.pop(address, None)

    def describe(self, addresses: Iterable[str]) -> str:
        """Describe what was seen at these addresses. If no controller knows a leader, the text ends
        with their reason, which tells the user what to do."""
        parts = [f"{address}: {self.describe_address(address)}" for address in addresses]
        status = self.status()
        if status.state in (QuorumState.NO_MAJORITY, QuorumState.NO_LEADER) and status.explainer:
            parts.append(wording.problem(status))
        return "; ".join(parts)

    def describe_address(self, address: str) -> str:
        """What was seen at one address, as a phrase."""
        responses = self._responses.get(address, {})
        described = ", ".join(_describe(responses[node_id]) for node_id in sorted(responses))
        return described or self._failures.get(address, "no response")

    def status(self) -> QuorumStatus:
        """The quorum's state according to these responses, none of which confirms a leader."""
        views = tuple(
            OwnView.of(address, response)
            for address, responses in self._responses.items()
            for response in responses.values()
        )
        return combine(Survey(views, self._failures))


def _describe(response: FindControllerResponse) -> str:
    header = response.header
    responder = f"controller {header.responder_id}"
    if header.leader_id == NO_NODE and response.HasField("no_leader"):
        return f"{responder} knows no leader"
    # A controller does not name a leader that is unconfirmed, or that the client already knows.
    if header.leader_id == NO_NODE:
        return f"{responder} names no new leader that a majority confirms"
    if header.leader_id == header.responder_id:
        return f"{responder} says that it is the leader"
    addresses = {controller.node_id: controller.grpc for controller in response.controllers}
    where = f" at {addresses[header.leader_id]}" if header.leader_id in addresses else ""
    return f"{responder} names controller {header.leader_id}{where} as the leader"
