"""After a restore, only configs that were chosen since may delete records."""

from uuid import UUID

import pytest

from controller.plan import configs
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.view import View
from controller.recovery.distrust import with_expiry_paused
from controller.recovery.epoch_bump import bump_epochs
from klamm.common.errors import ErrorCode
from klamm.config.restore_keys import CONFIRMED_CONFIGS, EXPIRY_PAUSED
from klamm.metadata import pause, snapshot
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from tests.unit.controller.plan.views import cluster, replayed, with_topic

Change = tuple[str, str, str | None]
"""The topic `orders`, a broker's id or "" for all brokers; a key; and its value."""

ALL = {"retention.ms", "retention.bytes", "min.compaction.lag.ms"}
TIME = {"retention.ms"}
BEFORE = with_topic(cluster(), ((1,), (1,), 1))


def resource(name: str, key: str, value: str | None) -> AlterResource:
    operation = Operation.DELETE if value is None else Operation.SET
    kind = ResourceType.TOPIC if name == "orders" else ResourceType.BROKER
    return AlterResource(kind, name, (Alteration(key, operation, value),))


def altered(view: View, *changes: Change) -> View:
    for change in changes:
        decision = configs.alter(view, (resource(*change),))
        assert decision.results[0].error is ErrorCode.NONE, decision.results[0].message
        view = replayed(view, decision.records)
    return view


def view_of(image: MetadataImage) -> View:
    return View().replay(tuple(snapshot.records(image)), image.provenance)


def restored(view: View) -> View:
    return view_of(bump_epochs(with_expiry_paused(view.image), 1_800_000_000_000, UUID(int=5)))


def paused_keys(view: View) -> set[str]:
    return set(pause.overrides(view.image, "orders"))


OWN = "orders", "retention.ms", "5"
DELETED = "orders", "retention.ms", None
DEFAULT = "", "log.retention.ms", "5"


@pytest.mark.parametrize(
    ("before", "after", "applied"),
    [
        pytest.param([OWN], [], set(), id="nothing"),
        pytest.param([], [OWN], TIME, id="the topic's retention"),
        pytest.param([OWN], [OWN], TIME, id="the same value again"),
        pytest.param([OWN], [DELETED], set(), id="back to the old default"),
        pytest.param([], [OWN, DELETED], set(), id="set, and then deleted"),
        pytest.param([OWN], [("orders", "segment.ms", "5")], set(), id="another key"),
        pytest.param([], [DEFAULT], set(), id="a default, in place of a lost value"),
        pytest.param(
            [],
            [("orders", "cleanup.policy", "compact"), OWN],
            {*TIME, "min.compaction.lag.ms"},
            id="the policy too",
        ),
        pytest.param([OWN], [("", EXPIRY_PAUSED, None)], ALL, id="the end of the pause"),
    ],
)
def test_which_configs_apply(before: list[Change], after: list[Change], applied: set[str]) -> None:
    view = altered(restored(altered(BEFORE, *before)), *after)
    assert paused_keys(view) == ALL - applied


def test_a_later_topic_is_not_paused() -> None:
    assert paused_keys(view_of(with_expiry_paused(BEFORE.image))) == set()


def test_the_end_of_the_pause_leaves_no_trace() -> None:
    view = altered(restored(BEFORE), OWN, DEFAULT, ("", EXPIRY_PAUSED, None))
    assert view.image.configs == altered(BEFORE, OWN, DEFAULT).image.configs


def test_a_second_restore_forgets_what_was_confirmed() -> None:
    assert paused_keys(restored(altered(restored(BEFORE), OWN))) == ALL


@pytest.mark.parametrize("name", ["", "orders"])
@pytest.mark.parametrize("key", [EXPIRY_PAUSED, CONFIRMED_CONFIGS])
def test_a_request_cannot_set_these_keys(name: str, key: str) -> None:
    assert configs.alter(BEFORE, (resource(name, key, "true"),)).results[0].error
