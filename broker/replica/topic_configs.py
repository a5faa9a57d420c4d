"""Computes each topic's effective config from the metadata and the broker's own settings."""

from collections.abc import Collection

from klamm.common.frozen import replace
from klamm.common.ids import NodeId
from klamm.common.persistent_map import Map
from klamm.config import dynamic_keys
from klamm.config.topic import TopicConfig
from klamm.metadata import pause
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType

CACHED_CONFIGS_MAX = 1_000
"""How many configs are cached, for topics that are created or changed later."""


class TopicConfigs:
    """Topics with the same settings share one TopicConfig."""

    def __init__(self, me: NodeId, static_defaults: TopicConfig) -> None:
        """`static_defaults` holds the defaults from the broker's properties. Dynamic cluster
        defaults take precedence."""
        self._resources = (ResourceType.BROKER, ""), (ResourceType.BROKER, str(me))
        # The controllers cannot see this broker's file, and both must use the same minimum.
        self._static_defaults = replace(static_defaults, min_insync_replicas=None)
        self._defaults = self._static_defaults
        self._effective: dict[Map[str, str], TopicConfig] = {}
        """Keyed by the topic's overrides."""

    def affects_defaults(self, changed: Collection[tuple[ResourceType, str]]) -> bool:
        """Whether these config changes affect all topics."""
        return any(resource in changed for resource in self._resources)

    def update_defaults(self, image: MetadataImage) -> None:
        dynamic = (image.config(*resource) for resource in self._resources)
        self._defaults = dynamic_keys.with_overrides(self._static_defaults, *dynamic)
        self._effective.clear()

    def get(self, topic: str, image: MetadataImage) -> TopicConfig:
        settings = image.config(ResourceType.TOPIC, topic)
        if paused := pause.overrides(image, topic):
            settings = settings.update(paused)
        config = self._effective.get(settings)
        if config is None:
            if len(self._effective) >= CACHED_CONFIGS_MAX:
                self._effective.clear()
            config = self._effective[settings] = TopicConfig.effective(settings, self._defaults)
        return config
