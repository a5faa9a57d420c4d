"""The configs of a share group mean what the brokers understood when they accepted them."""

from pathlib import Path

import pytest

from broker.shares.configs import share_configs
from klamm.config.group_keys import violations
from tests.unit.broker.api.one_broker import OneBroker


@pytest.mark.slow
async def test_flags_may_have_capitals_and_values_blanks(tmp_path: Path) -> None:
    """`kafka.configure_group` makes "True" of True."""
    own = {
        "share.renew.acknowledge.enable": "True",
        "share.isolation.level": " read_committed",
        "share.auto.offset.reset": "earliest ",
        "errors.deadletterqueue.topic.name": " dlq.t",
        "errors.deadletterqueue.copy.record.enable": "True",
    }
    assert not violations(own)
    configs = share_configs(own, OneBroker(tmp_path).config)
    assert configs.limits.allows_renewal
    assert configs.is_read_committed
    assert configs.offset_reset == "earliest"
    assert configs.dead_letters_topic == "dlq.t"
    assert configs.copies_dead_letters
