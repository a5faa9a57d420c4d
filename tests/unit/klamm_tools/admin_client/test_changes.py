"""`klamm events` and `klamm why` have words for each kind of record, and for each call."""

import random

import pytest

from klamm.metadata.codec import to_proto
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.v1 import records_pb2
from klamm_tools.admin_client.history import changes
from klamm_tools.admin_client.history.entries import ReasonKind
from klamm_tools.admin_client.history.reasons import reason_for
from klamm_tools.admin_client.history.wording import SENTENCES
from tests.grpc_calls import calls_of
from tests.unit.klamm.metadata.histories import history

KINDS = list(records_pb2.MetadataRecord.DESCRIPTOR.fields_by_name)

WITHOUT_VALUES = {
    "assignment_counts",  # The other records of its decision show what was assigned.
    "no_op",  # It changes nothing.
    "topic",  # The partition record in the same batch shows the new topic.
    "topics_altered",  # The records before it show what was changed.
}


@pytest.fixture(scope="module")
def records() -> list[records_pb2.MetadataRecord]:
    random_records, _ = history(random.Random(0), 500)
    return [to_proto(record) for record in random_records]


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_record_is_shown(
    kind: str, records: list[records_pb2.MetadataRecord]
) -> None:
    of_kind = [record for record in records if record.WhichOneof("record") == kind]
    assert of_kind, f"add {kind} to tests/unit/klamm/metadata/histories.py"

    values = [value for record in of_kind for value in changes.updates(record, topics={})]

    if kind in WITHOUT_VALUES:
        assert values == []
    else:
        assert values, f"add {kind} to `updates` in klamm_tools/admin_client/history/changes.py"


@pytest.mark.parametrize(("key", "shown"), [("log.roll.ms", "5"), ("plugin.password", "[hidden]")])
def test_events_hide_what_describe_configs_hides(key: str, shown: str) -> None:
    record = to_proto(ConfigRecord(ResourceType.BROKER, "", key, "5"))
    assert [value for _, _, value in changes.updates(record, topics={})] == [shown]


def test_each_call_that_is_named_as_the_cause_of_records_has_a_sentence() -> None:
    """The others change the quorum, or are heartbeats, whose decisions have names of their own."""
    calls = [
        call for call in calls_of("AdminService") if "principal" in call.input_type.fields_by_name
    ]
    calls += [call for call in calls_of("ControllerService") if not call.client_streaming]
    names = {
        call.name for call in calls if reason_for(None, call.name, ()).kind is ReasonKind.REQUESTED
    }
    assert names - SENTENCES.keys() == set()
