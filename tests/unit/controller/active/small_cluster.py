"""A whole controller on simulated time, with the fuzzer's cluster: brokers 1 and 2 are unfenced."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from klamm.common.ids import NodeId
from tests.fuzz import whole_controller
from tests.fuzz.controller_requests import CALLS, cluster, encode
from tests.fuzz.whole_controller import CONFIG, WholeController

BALANCE_S = CONFIG.leader_imbalance_check_interval_seconds


def run(use: Callable[[WholeController], Awaitable[None]]) -> None:
    whole_controller.run(cluster().files.clone(), use)


async def call(controller: WholeController, path: str, **fields: Any) -> bytes:
    method = CALLS[f"/klamm.v1.{path}"]
    (response,) = (await controller.call(method, encode(method, fields))).responses
    return response


async def keep_alive(controller: WholeController, seconds: float) -> None:
    """Send the heartbeats of brokers 1 and 2 for this long."""
    for _ in range(round(seconds)):
        for broker_id in (1, 2):
            epoch = controller.image.brokers[NodeId(broker_id)].broker_epoch
            fields = {"broker_id": broker_id, "broker_epoch": epoch, "applied_offset": epoch + 1}
            await call(controller, "ControllerService/Session", **fields)
        await asyncio.sleep(1)
