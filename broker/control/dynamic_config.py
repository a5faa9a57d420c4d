"""Applies dynamic broker configs (KIP-226) from the metadata to this running broker."""

from klamm.config.broker import BrokerConfig
from klamm.config.dynamic_keys import has_effect
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.telemetry.logs import logger

_log = logger(__name__)


class DynamicConfigPublisher:
    """Updates `BrokerConfig.dynamic`. For topic defaults, see `broker/replica/topic_configs.py`."""

    def __init__(self, config: BrokerConfig) -> None:
        self._dynamic = config.dynamic
        self._resources = [(ResourceType.BROKER, name) for name in ("", str(config.node_id))]

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Called by the metadata loader with each new image."""
        if not any(resource in delta.configs_changed for resource in self._resources):
            return
        configs = [image.config(*resource) for resource in self._resources]
        names = sorted({name for keys in configs for name in keys})
        invalid_keys = self._dynamic.update(*configs)
        _log.info("dynamic configs changed", keys=", ".join(names))
        if invalid_keys:
            _log.warning(
                "ignoring dynamic configs with invalid values", keys=", ".join(invalid_keys)
            )
        if ineffective_keys := [name for name in names if not has_effect(name)]:
            _log.warning("some dynamic configs have no effect", keys=", ".join(ineffective_keys))
