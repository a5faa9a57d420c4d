"""Whole controllers in this process, with certificates and ACLs. They are no super users."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import grpc
import grpc.aio

from controller.app import Controller
from controller.first_start import check_unformatted_directory
from klamm.common.ids import random_uuid
from klamm.config.controller import ControllerConfig
from klamm.directory import DataDirectory
from klamm.metadata.access import (
    CLUSTER,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.rpc.channel import open_channel
from klamm.storage.files import SystemFiles
from klamm.v1 import admin_pb2
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_S, wait_until
from tests.process.running import free_address

CLUSTER_ID = "secured"
AUTHORITY = Authority.new("tests")

OK = grpc.StatusCode.OK
DENIED = grpc.StatusCode.PERMISSION_DENIED
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


async def outcome(response: Any) -> grpc.StatusCode:
    """Wait for a response, and return its status."""
    try:
        async with asyncio.timeout(DEADLINE_S):
            await response
    except grpc.aio.AioRpcError as error:
        return error.code()
    return OK


def on_cluster(
    user: str,
    operation: AclOperation = AclOperation.CLUSTER_ACTION,
    permission: Permission = Permission.ALLOW,
) -> Any:
    """The fields of an ACL, or of the filter that deletes it."""
    return {
        "resource_type": AclResourceType.CLUSTER,
        "resource_name": CLUSTER,
        "pattern_type": PatternType.LITERAL,
        "principal": f"User:CN={user}",
        "host": "*",
        "operation": operation,
        "permission": permission,
    }


class SecuredControllers:
    """Controller N has the certificate CN=node-N. CN=admin is a super user."""

    def __init__(self, directory: Path, count: int, **keys: str) -> None:
        self.addresses = {node_id: free_address() for node_id in range(1, count + 1)}
        self.running: dict[int, Any] = {}
        """The `Controller`s, into which tests may look."""
        self.keys = {"allow_everyone_if_no_acl_found": "true", **keys}
        self._directory = directory
        self._channels: list[grpc.aio.Channel] = []
        (directory / "authority.pem").write_bytes(AUTHORITY.pem.certificate)
        for node_id in self.addresses:
            issued = AUTHORITY.issue(f"CN=node-{node_id}", ("127.0.0.1",))
            (directory / f"{node_id}.pem").write_bytes(issued.key + issued.certificate)

    async def start(self, *node_ids: int) -> None:
        """Start these controllers, or all."""
        for node_id in node_ids or self.addresses:
            config = self._config(node_id)
            path = Path(config.metadata_log_dir)
            check_unformatted_directory(config, path, SystemFiles())
            directory = DataDirectory.open(path, CLUSTER_ID, config.node_id, random_uuid())
            self.running[node_id] = Controller(config, directory)
            with patch("klamm.node.on_started"):  # It would freeze the tests' objects.
                await self.running[node_id].start()

    async def stop(self) -> None:
        """Stop all controllers, and close the channels to them."""
        while self._channels:
            await self._channels.pop().close()
        stopping = list(self.running.values())
        self.running.clear()
        await asyncio.gather(*(controller.close() for controller in stopping))
        for controller in stopping:
            controller._directory.close()

    async def active(self) -> int:
        """Wait for an active controller, which all others follow. Returns its id."""
        running = self.running

        def is_led() -> bool:
            are_ready = not any(controller._not_ready() for controller in running.values())
            return are_ready and any(each._active.metadata.active for each in running.values())

        await wait_until(is_led)
        return next(node_id for node_id in running if running[node_id]._active.metadata.active)

    def channel(self, user: str, node_id: int = 1) -> grpc.aio.Channel:
        """To a controller, with the certificate CN=`user`."""
        issued = AUTHORITY.issue(f"CN={user}")
        trusted = AUTHORITY.pem.certificate
        credentials = grpc.ssl_channel_credentials(trusted, issued.key, issued.certificate)
        self._channels.append(open_channel(self.addresses[node_id], credentials))
        return self._channels[-1]

    async def alter_acls(self, **fields: Any) -> None:
        """Change ACLs as the administrator, and wait until all controllers have the change."""
        admin: Any = AdminServiceStub(self.channel("admin", await self.active()))
        response = await admin.AlterAcls(admin_pb2.AlterAclsRequest(**fields), timeout=DEADLINE_S)
        for controller in self.running.values():
            await controller._active.metadata.wait_applied(response.committed_offset, 60_000)

    def _config(self, node_id: int) -> ControllerConfig:
        voters = ",".join(f"{voter}@{address}" for voter, address in self.addresses.items())
        return ControllerConfig.for_tests(
            node_id=str(node_id),
            cluster_id=CLUSTER_ID,
            listeners=f"CONTROLLER://{self.addresses[node_id]}",
            listener_security_protocol_map="CONTROLLER:SSL",
            controller_quorum_voters=voters,
            metadata_log_dir=str(self._directory / str(node_id)),
            ssl_keystore_location=str(self._directory / f"{node_id}.pem"),
            ssl_truststore_location=str(self._directory / "authority.pem"),
            ssl_client_auth="required",
            authorizer_class_name="org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            super_users="User:CN=admin",
            klamm_quorum_begin_alone="true",
            **self.keys,
        )


@asynccontextmanager
async def secured(directory: Path, count: int, **keys: str) -> AsyncIterator[SecuredControllers]:
    """Running controllers, all of which have CLUSTER_ACTION by an ACL."""
    controllers = SecuredControllers(directory, count, **keys)
    try:
        await controllers.start()
        nodes = [on_cluster(f"node-{node_id}") for node_id in controllers.addresses]
        await controllers.alter_acls(added=nodes)
        yield controllers
    finally:
        await controllers.stop()
