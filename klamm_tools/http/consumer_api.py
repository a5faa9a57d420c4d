"""The HTTP routes that inject faults into consumer groups and applications.

    curl -X POST localhost:9099/api/groups/billing/rebalance
    curl -X POST localhost:9099/api/applications/1/kill

Callers cannot run arbitrary commands. They can only control the applications that were started with
`klamm sweep --application`.
"""

import signal
from typing import Annotated, Literal

from fastapi import APIRouter, HTTPException, Path
from pydantic import BaseModel, ConfigDict

from klamm.common.errors import CommandError, StartError
from klamm_tools.http.paths import GroupId
from klamm_tools.local_cluster import groups
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.application import ApplicationProcess


class ApplicationState(BaseModel):
    model_config = ConfigDict(use_attribute_docstrings=True)

    id: int
    name: str
    """The beginning of its command."""
    is_running: bool


def consumer_routes(harness: Harness) -> APIRouter:
    """The routes for a cluster."""
    routes = APIRouter(prefix="/api", tags=["faults"])

    @routes.post("/groups/{group}/{action}", status_code=204)
    async def change_group(group: GroupId, action: Literal["rebalance", "expel"]) -> None:
        """`rebalance` takes all partitions away from the members of a consumer group, and gives
        them back. `expel` removes the members, as if their sessions had timed out, so that their
        commits are rejected until they rejoin. The status is 409 if the group has no members."""
        operation = groups.rebalance if action == "rebalance" else groups.expel
        try:
            await harness.call(operation(harness, group))
        except CommandError as error:
            raise HTTPException(409, str(error)) from error

    @routes.get("/applications")
    def list_applications() -> list[ApplicationState]:
        """The processes started by `klamm sweep --application`."""
        return [_state(*numbered) for numbered in enumerate(harness.applications, 1)]

    @routes.post("/applications/{id}/{action}")
    async def change_application(
        id_: Annotated[int, Path(alias="id")], action: Literal["kill", "stop", "start"]
    ) -> ApplicationState:
        """Send SIGKILL or SIGTERM to an application and wait for it to exit, or start it again."""
        if not 1 <= id_ <= len(harness.applications):
            raise HTTPException(404, f"unknown application {id_}; see /api/applications")
        application = harness.applications[id_ - 1]
        signal_number = signal.SIGKILL if action == "kill" else signal.SIGTERM
        try:
            await harness.call(
                application.start() if action == "start" else application.end(signal_number)
            )
        except StartError as error:
            raise HTTPException(409, str(error)) from error
        return _state(id_, application)

    return routes


def _state(number: int, application: ApplicationProcess) -> ApplicationState:
    return ApplicationState(id=number, name=application.name, is_running=application.is_running)
