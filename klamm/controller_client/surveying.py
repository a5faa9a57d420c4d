"""Asks each controller for its own state (see `klamm.quorum_status.survey`).

Each controller gets up to three requests:

1. FindController returns its id and the leader that it knows. This needs no permissions.
2. If it knows a leader, a second FindController waits for a majority to confirm that leader.
3. DescribeQuorum returns its role, vote and log, if the caller is authorized.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace

import grpc.aio

from klamm.common.ids import NodeId
from klamm.controller_client.controllers import Controllers
from klamm.controller_client.node_channel import Node
from klamm.quorum_status.status import observer_addresses
from klamm.quorum_status.survey import OwnView, Survey
from klamm.v1.metadata_pb2 import MetadataServiceDescribeQuorumRequest
from klamm.v1.quorum_pb2 import DescribeQuorumRequest, DescribeQuorumResponse

DISCOVERY_ROUNDS = 2
"""The given addresses may only lead to the leader, and only the leader knows the observers."""


async def take_survey(
    controllers: Controllers, request: DescribeQuorumRequest, timeout_ms: int
) -> Survey:
    """See `ControllerClient.describe_controllers`."""

    async def describe_advertised(address: str) -> OwnView | None:
        node = controllers.connections.new_node(address)
        async with node.channel:
            view = await _describe_controller(controllers, node, request, timeout_ms)
        # An address that works only inside a container network would delay later queries.
        if view is not None and view.id in view.voters:
            controllers.connections.add(address, NodeId(view.id))
        return view

    known = controllers.connections.addresses
    queries = (
        _describe_controller(
            controllers, controllers.connections.node(address), request, timeout_ms
        )
        for address in known
    )
    results = dict(zip(known, await asyncio.gather(*queries), strict=True))
    for _ in range(DISCOVERY_ROUNDS):
        views = [view for view in results.values() if view is not None]
        missing = sorted(_missing_addresses(views).difference(results))
        results |= zip(
            missing, await asyncio.gather(*map(describe_advertised, missing)), strict=True
        )
    views = [view for view in results.values() if view is not None]
    failures = {
        address: controllers.connections.observations.describe_address(address)
        for address, view in results.items()
        if view is None
    }
    return Survey(
        tuple(views), failures, await _fetch_forwarded_description(controllers, views, timeout_ms)
    )


async def _describe_controller(
    controllers: Controllers, node: Node, request: DescribeQuorumRequest, timeout_ms: int
) -> OwnView | None:
    response = await controllers.discovery.identify(node, timeout_ms)
    if response is None:
        return None
    view = OwnView.of(node.address, response)
    if view.leader_id is not None and (
        response := await controllers.discovery.confirm(node, timeout_ms)
    ):
        view = replace(OwnView.of(node.address, response), is_confirmed=True)
    with suppress(grpc.aio.AioRpcError):
        description = await node.quorum.DescribeQuorum(request, timeout=timeout_ms / 1_000)
        if description.responder_id == view.id:  # A load balancer may choose for each call.
            return replace(view, description=description)
    return view


def _missing_addresses(views: list[OwnView]) -> set[str]:
    """The advertised addresses of the voters and observers that are missing from `views`."""
    responders = {view.id for view in views}
    return {
        address
        for view in views
        for node_id, address in (observer_addresses(view.description) | dict(view.voters)).items()
        if address and node_id not in responders
    }


async def _fetch_forwarded_description(
    controllers: Controllers, views: list[OwnView], timeout_ms: int
) -> DescribeQuorumResponse | None:
    """Ask a standby for the description of a confirmed leader that has not responded itself."""
    described = {view.id for view in views if view.description is not None}
    for view in views:
        is_needed = view.is_confirmed and view.leader_id not in described
        if is_needed and view.address in controllers.connections.addresses:
            with suppress(grpc.aio.AioRpcError):
                response = await controllers.connections.node(view.address).metadata.DescribeQuorum(
                    MetadataServiceDescribeQuorumRequest(), timeout=timeout_ms / 1_000
                )
                return response.quorum
    return None
