"""The REST routes for topic configs, broker configs and cluster-wide broker defaults."""

from collections.abc import Callable
from typing import Literal, NamedTuple

from fastapi import APIRouter, Depends, HTTPException

from klamm_tools.admin_client import configs
from klamm_tools.admin_client.configs import (
    Change,
    Config,
    ConfigSource,
    Operation,
    Resource,
    ResourceType,
)
from klamm_tools.http.rest.cluster import (
    CLUSTER_PATH,
    Body,
    Cluster,
    ClusterFromPath,
    Json,
    RestRoute,
)


class NewValue(Body):
    value: str


class Alteration(Body):
    name: str
    value: str | None = None
    operation: Literal["SET", "DELETE"] = "SET"


class Alterations(Body):
    data: list[Alteration]


class Owner(NamedTuple):
    """What has the configs."""

    resource: Resource
    path: tuple[str, ...]
    kind: str
    """Confluent's name for such a config."""
    fields: Json
    """The fields of each config that name its owner."""


def _topic(topic: str) -> Owner:
    resource = Resource(ResourceType.TOPIC, topic)
    return Owner(resource, ("topics", topic, "configs"), "KafkaTopicConfig", {"topic_name": topic})


def _broker(cluster: ClusterFromPath, broker_id: int) -> Owner:
    # The request goes to the broker itself, and would wait for one that is not there.
    if all(broker.broker_id != broker_id for broker in cluster.description.brokers):
        raise HTTPException(404, f"broker {broker_id} is not active")
    name = str(broker_id)
    resource = Resource(ResourceType.BROKER, name)
    path = "brokers", name, "configs"
    return Owner(resource, path, "KafkaBrokerConfig", {"broker_id": broker_id})


def _all_brokers() -> Owner:
    return Owner(Resource(ResourceType.BROKER, ""), ("broker-configs",), "KafkaClusterConfig", {})


def _routes_for(path: str, owner_of: Callable[..., Owner]) -> APIRouter:
    """Routes for the configs at this path. Its parameters are those of `owner_of`."""
    api = APIRouter(prefix=f"{CLUSTER_PATH}/{path}", route_class=RestRoute)

    async def describe(cluster: Cluster, owner: Owner) -> list[Json]:
        entries = await configs.describe(cluster.client, owner.resource, with_synonyms=True)
        return [_config_json(cluster, owner, config) for config in entries]

    @api.get("")
    async def list_configs(cluster: ClusterFromPath, owner: Owner = Depends(owner_of)) -> Json:
        """List all configs, with their values and sources."""
        return cluster.collection(owner.kind, owner.path, await describe(cluster, owner))

    @api.get("/{config}")
    async def describe_config(
        cluster: ClusterFromPath, config: str, owner: Owner = Depends(owner_of)
    ) -> Json:
        """Describe one config, with its value and source."""
        for resource in await describe(cluster, owner):
            if resource["name"] == config:
                return resource
        raise HTTPException(404, f"unknown config {config}")

    @api.put("/{config}", status_code=204)
    async def set_config(
        cluster: ClusterFromPath, config: str, new: NewValue, owner: Owner = Depends(owner_of)
    ) -> None:
        """Set one config."""
        change = Change(config, Operation.SET, new.value)
        await configs.alter(cluster.client, owner.resource, [change])

    @api.delete("/{config}", status_code=204)
    async def reset_config(
        cluster: ClusterFromPath, config: str, owner: Owner = Depends(owner_of)
    ) -> None:
        """Reset one config to its default."""
        await configs.alter(cluster.client, owner.resource, [Change(config, Operation.DELETE)])

    @api.post(":alter", status_code=204)
    async def alter_configs(
        cluster: ClusterFromPath, alterations: Alterations, owner: Owner = Depends(owner_of)
    ) -> None:
        """Set or reset several configs in one request."""
        changes = [
            Change(change.name, Operation[change.operation], change.value)
            for change in alterations.data
        ]
        await configs.alter(cluster.client, owner.resource, changes)

    return api


def _config_json(cluster: Cluster, owner: Owner, config: Config) -> Json:
    source = ConfigSource(config.config_source)
    return cluster.resource(
        owner.kind,
        (*owner.path, config.name),
        **owner.fields,
        name=config.name,
        value=config.value,
        is_default=source is ConfigSource.DEFAULT_CONFIG,
        is_read_only=config.read_only,
        is_sensitive=config.is_sensitive,
        source=source.name,
        synonyms=[
            {
                "name": synonym.name,
                "value": synonym.value,
                "source": ConfigSource(synonym.source).name,
            }
            for synonym in config.synonyms
        ],
    )


routes = APIRouter()
routes.include_router(_routes_for("topics/{topic}/configs", _topic))
routes.include_router(_routes_for("brokers/{broker_id}/configs", _broker))
routes.include_router(_routes_for("broker-configs", _all_brokers))
