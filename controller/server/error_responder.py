"""Converts errors to gRPC statuses.

For NotControllerError, the status includes the leader's address or the reason there is no leader.
"""

from typing import TYPE_CHECKING, Any, NoReturn

from controller.quorum.quorum import Quorum
from klamm.common.errors import KlammError, NotControllerError
from klamm.common.ids import NO_NODE
from klamm.rpc import status

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]


class ErrorResponder:
    def __init__(self, quorum: Quorum) -> None:
        self._quorum = quorum

    async def abort(self, context: "Context", error: KlammError) -> NoReturn:
        """End the call with the status for `error`."""
        address = ""
        if isinstance(error, NotControllerError) and error.leader != NO_NODE:
            peers = self._quorum.peers
            address = next((peer.address for peer in peers if peer.node_id == error.leader), "")
        elif isinstance(error, NotControllerError):
            error = NotControllerError(error.leader, error.epoch, self._quorum.no_leader_reason)
        await status.abort(context, error, address)
