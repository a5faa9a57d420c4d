"""Quotas for the creation and deletion of partitions (KIP-599)."""

from controller.active.mutation_quotas import MutationQuota, MutationQuotas
from controller.plan import create_partitions, topics
from controller.plan.create_partitions import CreatePartitionsResult, MorePartitions
from controller.plan.decision import Charge
from controller.plan.topics import CreateResult, Defaults, DeleteResult, NewTopic
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.quotas import Client, entity
from tests.clock import FakeClock
from tests.unit.controller.plan.views import TOPIC, cluster, with_topic

APP = Client("ada", "app")
HALF = {entity(user="ada"): {"controller_mutation_rate": 0.5}}
"""Half a partition a second, and five and a half at once."""


def charged(
    quotas: MutationQuotas, *partitions: int, strict: bool, client: Client = APP
) -> tuple[list[bool], int]:
    """Returns which results of a request succeed, and the throttle time of its client."""
    quota = MutationQuota(quotas, client, strict=strict)
    quota.begin(HALF)
    done = []
    for partition in partitions:
        try:
            quota.charge(partition)
        except ApiError as error:
            done.append(error.code is not ErrorCode.THROTTLING_QUOTA_EXCEEDED)
        else:
            done.append(True)
    return done, quota.throttle_time_ms


def test_a_client_over_its_quota_is_refused_until_the_throttle_time_is_over() -> None:
    """The numbers are those of Apache Kafka 4.4."""
    clock = FakeClock()
    quotas = MutationQuotas(11, clock)
    assert charged(quotas, 4, 4, 4, strict=True) == ([True, True, False], 5_000)
    assert charged(quotas, 1, strict=True, client=Client("bob", "app")) == ([True], 0)
    clock.now_ms += 5_000
    assert charged(quotas, 1, strict=True) == ([True], 0)


def test_old_clients_are_throttled_instead_of_refused() -> None:
    quotas = MutationQuotas(11, FakeClock())
    assert charged(quotas, 4, strict=False) == ([True], 0)
    assert charged(quotas, 4, strict=False) == ([True], 5_000)
    assert charged(quotas, 4, strict=False) == ([True], 13_000)


def test_a_repeated_decision_is_charged_once() -> None:
    quotas = MutationQuotas(11, FakeClock())
    quota = MutationQuota(quotas, APP, strict=False)
    for _ in range(10):
        quota.begin(HALF)
        quota.charge(5)
    assert quota.throttle_time_ms == 0


def test_without_a_quota_nothing_is_charged() -> None:
    quota = MutationQuota(MutationQuotas(11, FakeClock()), APP, strict=True)
    quota.begin({})
    quota.charge(1_000_000)
    assert quota.throttle_time_ms == 0


VIEW = with_topic(cluster(), *[((1,), (1,), 1)] * 3)


def decided(view: View, charge: Charge) -> list[ErrorCode]:
    """Returns the errors for a topic that is created, one that gets more partitions, and one that
    is deleted."""
    new = (NewTopic(name="new", num_partitions=2),)
    more = (MorePartitions(name="orders", num_partitions=7),)
    results: tuple[CreateResult | CreatePartitionsResult | DeleteResult, ...] = (
        *topics.create(view, new, Defaults(), lambda _: 0, lambda: TOPIC, charge).results,
        *create_partitions.create(view, more, lambda _: 0, charge).results,
        *topics.delete(view, ("orders",), charge, delete_topic_enable=True).results,
    )
    return [result.error for result in results]


def test_each_kind_of_change_is_charged_for_its_partitions() -> None:
    taken: list[int] = []
    assert decided(VIEW, taken.append) == [ErrorCode.NONE] * 3
    assert taken == [2, 4, 3]

    def refuse(_: int) -> None:
        raise ApiError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "wait")

    assert decided(VIEW, refuse) == [ErrorCode.THROTTLING_QUOTA_EXCEEDED] * 3


def test_refused_topics_write_no_records() -> None:
    quota = MutationQuota(MutationQuotas(11, FakeClock()), APP, strict=True)
    quota.begin(HALF)
    asked = tuple(NewTopic(name=f"t{number}", num_partitions=6) for number in range(5))
    decision = topics.create(cluster(), asked, Defaults(), lambda _: 0, lambda: TOPIC, quota.charge)
    assert {result.error for result in decision.results[1:]} == {
        ErrorCode.THROTTLING_QUOTA_EXCEEDED
    }
    assert len(decision.records) == 2, "a topic and its partitions"
