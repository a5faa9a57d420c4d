"""Before an upgrade, a voter is asked at its own address which feature levels it supports."""

from dataclasses import replace
from pathlib import Path

import pytest

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.features import supported
from tests.unit.controller.quorum.nodes import members

LONG_MS = 30_000


@pytest.mark.slow
async def test_a_voter_returns_its_supported_levels(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        for peer in active.node.peers:
            assert await active.node.supported_by(peer, LONG_MS) == supported()


@pytest.mark.slow
async def test_another_node_or_no_node_at_the_address_is_an_error(tmp_path: Path) -> None:
    async with members(tmp_path) as group:
        active = await group.active()
        first, second, _ = active.node.peers
        with pytest.raises(ApiError, match="belongs to controller 2, not to 1") as raised:
            await active.node.supported_by(replace(first, address=second.address), LONG_MS)
        assert raised.value.code is ErrorCode.INVALID_REQUEST
        other = next(member for member in group.all if member is not active)
        await other.kill()
        peer = next(peer for peer in active.node.peers if peer.node_id == NodeId(other.node_id))
        with pytest.raises(ApiError, match="no controller responded") as raised:
            await active.node.supported_by(peer, LONG_MS)
        assert raised.value.code is ErrorCode.REQUEST_TIMED_OUT
