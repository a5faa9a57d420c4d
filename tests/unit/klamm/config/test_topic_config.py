"""Topic configs: which value applies, and which are refused."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.config.broker import BrokerConfig
from klamm.config.keys import ConfigKey, Kind
from klamm.config.topic import KAFKA_DEFAULTS, TopicConfig, violations
from klamm.config.topic_keys import BROKER_SYNONYMS, TOPIC_KEYS

EXCEPTIONS = {("compression.gzip.level", 0)}


def test_a_topics_value_counts_more_than_the_brokers_and_this_more_than_the_default() -> None:
    defaults = BrokerConfig.for_tests(
        min_insync_replicas="2", log_segment_bytes="1048576"
    ).topic_defaults
    held = TopicConfig.effective({"segment.bytes": "2097152"}, defaults)
    assert (held.segment_size, held.min_insync_replicas, held.max_message_bytes) == (
        2_097_152,
        2,
        1_048_588,
    )


def test_values_that_only_a_newer_version_knows_are_ignored() -> None:
    held = TopicConfig.effective({"new.key": "1", "compression.type": "new", "retention.ms": "1"})
    assert held.compression_type == "producer"
    assert held.retention_ms == 1


def test_tiered_storage_is_refused() -> None:
    found = violations({"remote.storage.enable": " TRUE"})
    assert found["remote.storage.enable"].startswith("Tiered Storage functionality is disabled")


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("retention.ms", "-2"),
        ("min.insync.replicas", "0"),
        ("segment.bytes", "1048575"),
        ("compression.gzip.level", "0"),
        ("remote.copy.lag.ms", "-2"),
        ("cleanup.policy", "shred"),
        ("cleanup.policy", "delete,"),
        ("message.timestamp.type", "createtime"),
        ("min.cleanable.dirty.ratio", "1.1"),
        ("min.cleanable.dirty.ratio", "0.2_5"),
        ("segment.bytes", "1_600"),
        ("preallocate", "maybe"),
        ("max.message.bytes", "9999999999"),
        ("leader.replication.throttled.replicas", "1-2"),
        ("retention.ms", None),
        ("segment.ms", "x" * 32_768),
        ("no.such.key", "1"),
    ],
)
def test_the_error_for_an_invalid_value_names_the_key(key: str, value: str | None) -> None:
    found = violations({key: value, "flush.ms": "1"})
    assert list(found) == [key]
    assert key in found[key]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("retention.ms", "-1"),
        ("retention.bytes", "-5"),
        ("segment.bytes", "1048576"),
        ("internal.segment.bytes", "100"),
        ("compression.gzip.level", "-1"),
        ("cleanup.policy", "compact, delete"),
        ("cleanup.policy", "delete,delete"),
        ("cleanup.policy", ""),
        ("remote.log.copy.disable", "true"),
        ("leader.replication.throttled.replicas", "*"),
        ("leader.replication.throttled.replicas", "0:1,1:2"),
        ("preallocate", "TRUE"),
        ("flush.messages", "9223372036854775807"),
    ],
)
def test_valid_values_are_accepted(key: str, value: str) -> None:
    assert violations({key: value}) == {}


def test_the_least_lag_of_compaction_cannot_exceed_the_most() -> None:
    own = {"min.compaction.lag.ms": "5", "max.compaction.lag.ms": "4"}
    assert set(violations(own)) == set(own)
    assert not violations({**own, "min.compaction.lag.ms": "4"})


def test_segments_can_be_smaller_for_tests() -> None:
    own = {"internal.segment.bytes": "100", "segment.bytes": "2097152"}
    assert TopicConfig.effective(own).segment_size == 100


def test_the_defaults_are_kafkas() -> None:
    assert {key: KAFKA_DEFAULTS.text_of(key) for key in TOPIC_KEYS} == {
        key: TOPIC_KEYS[key].default for key in TOPIC_KEYS
    }


def test_each_synonym_is_a_broker_key_of_the_same_type() -> None:
    settings = BrokerConfig.for_tests().settings
    for topic_key, broker_key in BROKER_SYNONYMS.items():
        assert settings[broker_key].key.kind is TOPIC_KEYS[topic_key].kind


@given(st.dictionaries(st.sampled_from(sorted(TOPIC_KEYS)), st.text(max_size=20), max_size=4))
def test_accepted_values_are_used_and_shown_unchanged(own: dict[str, str]) -> None:
    """All values without `violations` are used by `effective`."""
    if violations(own):
        return
    held = TopicConfig.effective(own)
    for key in own:
        assert TOPIC_KEYS[key].parse(held.text_of(key) or "") == TOPIC_KEYS[key].parse(own[key])


@given(st.integers(), st.sampled_from([k for k in TOPIC_KEYS.values() if k.kind is Kind.INT]))
def test_numbers_must_be_within_their_ranges(number: int, key: ConfigKey) -> None:
    assert key.minimum is not None
    assert key.maximum is not None
    fits = key.minimum <= number <= key.maximum and (key.name, number) not in EXCEPTIONS
    assert bool(violations({key.name: str(number)})) is not fits
