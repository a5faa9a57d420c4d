"""`kafka-reassign-partitions --generate` spreads partitions over brokers and racks."""

from collections import Counter

import pytest

from klamm.common.errors import ApiError
from klamm.common.ids import TopicPartition
from klamm_tools.admin_client.reassignments import propose

RACKS = {1: "a", 2: "a", 3: "b", 4: "b", 5: "c", 6: "c"}


@pytest.mark.parametrize("start", range(6))
def test_every_broker_gets_the_same_share_and_no_rack_has_a_partition_twice(start: int) -> None:
    current = {TopicPartition("t", number): [1, 2, 3] for number in range(12)}

    proposed = propose(current, RACKS, RACKS, start)

    assert proposed.keys() == current.keys()
    assert Counter(replicas[0] for replicas in proposed.values()) == dict.fromkeys(RACKS, 2)
    assert Counter(broker for row in proposed.values() for broker in row) == dict.fromkeys(RACKS, 6)
    assert all(len({RACKS[broker] for broker in row}) == 3 for row in proposed.values())


def test_without_racks() -> None:
    current = {TopicPartition("t", number): [1, 2] for number in range(3)}

    assert list(propose(current, [3, 1, 2], {}, 1).values()) == [[2, 3], [3, 1], [1, 2]]


def test_too_few_brokers() -> None:
    with pytest.raises(ApiError, match="replication factor of 2 cannot be reached"):
        propose({TopicPartition("t", 0): [1, 2]}, [1], {}, 0)
