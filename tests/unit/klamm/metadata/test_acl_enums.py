"""The enums of ACLs in the protos have Kafka's codes, and replaced numbers compatibly."""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from google.protobuf import descriptor_pb2, json_format
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from klamm.metadata.access import AclOperation, AclResourceType, PatternType, Permission
from klamm.v1 import admin_pb2, records_pb2

BASELINE = Path(__file__).parents[3] / "golden" / "baseline" / "protos.binpb"

ENUMS: dict[str, tuple[str, type[IntEnum]]] = {
    "resource_type": ("ACL_RESOURCE_TYPE", AclResourceType),
    "pattern_type": ("ACL_PATTERN_TYPE", PatternType),
    "operation": ("ACL_OPERATION", AclOperation),
    "permission": ("ACL_PERMISSION", Permission),
}
MESSAGES: tuple[Any, ...] = (records_pb2.AccessControlEntryRecord, admin_pb2.AclFilter)


def baseline() -> DescriptorPool:
    pool = DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(BASELINE.read_bytes()).file:
        pool.Add(file)
    return pool


def field_types(messages: Iterable[Any]) -> Iterator[tuple[str, tuple[int, str]]]:
    for message in messages:
        yield from field_types(message.nested_types)
        for field in message.fields:
            named_type = field.message_type or field.enum_type
            yield field.full_name, (field.type, named_type.full_name if named_type else "")


@pytest.mark.parametrize(("message", "field"), list(product(MESSAGES, ENUMS)))
def test_each_code_has_a_name_in_json_and_its_former_encoding(message: Any, field: str) -> None:
    prefix, codes = ENUMS[field]
    values = message.DESCRIPTOR.fields_by_name[field].enum_type.values
    assert {value.number for value in values} == {0, *codes}
    former = GetMessageClass(baseline().FindMessageTypeByName(message.DESCRIPTOR.full_name))
    for code in codes:
        by_number = json_format.ParseDict({field: int(code)}, message())
        shown = json_format.MessageToDict(by_number, preserving_proto_field_name=True)
        assert shown == {field: f"{prefix}_{code.name}"}
        assert by_number.SerializeToString() == former(**{field: code}).SerializeToString()


def test_no_other_field_has_changed_its_type_since_the_baseline() -> None:
    """`buf breaking` does not check the types in these two files; see proto/buf.yaml."""
    changed = set()
    for file in (records_pb2.DESCRIPTOR, admin_pb2.DESCRIPTOR):
        current = dict(field_types(file.message_types_by_name.values()))
        former = field_types(baseline().FindFileByName(file.name).message_types_by_name.values())
        changed |= {name for name, field_type in former if current[name] != field_type}
    assert changed == {
        f"{message.DESCRIPTOR.full_name}.{field}" for message, field in product(MESSAGES, ENUMS)
    }
