"""No kind of record is missing from what `klamm events` and `klamm why` make of the watch."""

import random

import pytest

from klamm.admin_client import changes
from klamm.common.metadata.codec import to_proto
from klamm.common.metadata.records import ConfigRecord, ResourceType
from klamm.v1 import records_pb2
from tests.unit.klamm.common.metadata.histories import history

KINDS = list(records_pb2.MetadataRecord.DESCRIPTOR.fields_by_name)

WITHOUT_VALUES = {
    "assignment_counts",  # The other records of its decision show what was assigned.
    "no_op",  # It changes nothing.
    "topic",  # The partition record in the same batch shows the new topic.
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
    assert of_kind, f"add {kind} to tests/unit/klamm/common/metadata/histories.py"

    values = [value for record in of_kind for value in changes.values(record, topics={})]

    if kind in WITHOUT_VALUES:
        assert values == []
    else:
        assert values, f"add {kind} to `values` in klamm/admin_client/changes.py"


@pytest.mark.parametrize(("key", "shown"), [("log.roll.ms", "5"), ("plugin.password", "[hidden]")])
def test_events_hide_what_describe_configs_hides(key: str, shown: str) -> None:
    record = to_proto(ConfigRecord(ResourceType.BROKER, "", key, "5"))
    assert [value for _, _, value in changes.values(record, topics={})] == [shown]
