"""Computes each topic's effective config from the metadata and the broker's own settings."""

from collections.abc import Collection

from klamm.common.config import dynamic_keys
from klamm.common.config.topic import TopicConfig
from klamm.common.ids import NodeId
from klamm.common.metadata.image import MetadataImage
from klamm.common.metadata.records import ResourceType
from klamm.common.persistent_map import Map

SHARED_MAX = 1_000
"""Limit for the configs that are kept, for topics that are created or changed next."""


class TopicConfigs:
    """Topics with the same settings share one TopicConfig."""

    def __init__(self, me: NodeId, own: TopicConfig) -> None:
        """`own`: the defaults in the broker's properties. The cluster's dynamic ones have
        precedence."""
        self._resources = (ResourceType.BROKER, ""), (ResourceType.BROKER, str(me))
        self._own = self._defaults = own
        self._effective: dict[Map[str, str], TopicConfig] = {}
        """By the settings of the topic."""

    def are_defaults_among(self, changed: Collection[tuple[ResourceType, str]]) -> bool:
        """Whether these changes of configs concern all topics."""
        return any(resource in changed for resource in self._resources)

    def take_defaults(self, image: MetadataImage) -> None:
        dynamic = (image.config(*resource) for resource in self._resources)
        self._defaults = dynamic_keys.over(self._own, *dynamic)
        self._effective.clear()

    def get(self, topic: str, image: MetadataImage) -> TopicConfig:
        settings = image.config(ResourceType.TOPIC, topic)
        config = self._effective.get(settings)
        if config is None:
            if len(self._effective) >= SHARED_MAX:
                self._effective.clear()
            config = self._effective[settings] = TopicConfig.effective(settings, self._defaults)
        return config
