"""Our tables, compared with Kafka's message definitions, which are a part of kafka-python.

The defaults of nullable fields and tagged structs are not compared, because ours are null where
Kafka has an empty value. Neither is Produce 0-2, which Kafka 4 does not define any more.
"""

import dataclasses
import re
from functools import cache
from typing import Any

import kio.index
import pytest
from kafka.protocol.schemas.load_json import load_json

from klamm.protocol.api import NEVER, ApiKey
from klamm.protocol.codec import REQUEST, RESPONSE, message_layout
from klamm.protocol.layout import DefaultFactory, FieldLayout, StructLayout
from klamm.protocol.schema import Kind, Versions
from tests.unit.klamm.protocol.random_messages import (
    EVERY_MESSAGE,
    LATER,
    NOT_IN_KAFKA_PYTHON,
    in_all_versions,
    kafkas_tagged,
)

SPELLED = {kind.name.lower(): kind for kind in Kind}
EMPTY = {Kind.STRING: "", Kind.BYTES: b"", Kind.RECORDS: b"", Kind.BOOL: False}


def snake_case(name: str) -> str:
    name = name[0].upper() + name[1:]
    return re.sub(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", "_", name).lower()


@cache
def definition(api_key: ApiKey, direction: str) -> tuple[dict[str, Any], dict[str, Any]]:
    loaded = load_json(api_key.title + direction)
    structs = {row["name"]: row["fields"] for row in loaded.get("commonStructs", [])}
    return loaded, structs


@in_all_versions(
    message
    for message in EVERY_MESSAGE
    if message[0] not in NOT_IN_KAFKA_PYTHON and message[:2] not in LATER
)
def test_every_field_is_as_kafka_defines_it(api_key: ApiKey, version: int, direction: str) -> None:
    loaded, structs = definition(api_key, direction)
    if version not in Versions.parse(loaded["validVersions"]):
        assert api_key is ApiKey.PRODUCE
        return
    compare(message_layout(api_key, version, direction), loaded["fields"], structs, version)


@in_all_versions(message for message in EVERY_MESSAGE if message[0] in NOT_IN_KAFKA_PYTHON)
def test_fields_have_the_same_names_as_in_kio(
    api_key: ApiKey, version: int, direction: str
) -> None:
    is_request = direction == REQUEST
    load = kio.index.load_request_schema if is_request else kio.index.load_response_schema
    theirs = [field.name for field in dataclasses.fields(load(api_key, version))]
    ours = message_layout(api_key, version, direction).fields
    assert [field.name.removesuffix("_ms") for field in ours] == theirs


def compare(
    ours: StructLayout, theirs: list[dict[str, Any]], structs: dict[str, Any], version: int
) -> None:
    present = [field for field in theirs if version in Versions.parse(field["versions"])]
    tagged = [
        field for field in present if version in Versions.parse(field.get("taggedVersions", "none"))
    ]
    untagged = [field for field in present if field not in tagged]
    tagged.sort(key=lambda field: int(field["tag"]))
    assert [field.name for field in ours.fields] == [snake_case(f["name"]) for f in untagged]
    assert [(field.name, field.tag) for field in kafkas_tagged(ours)] == [
        (snake_case(field["name"]), field["tag"]) for field in tagged
    ]
    fields = (*ours.fields, *kafkas_tagged(ours))
    for field, defined in zip(fields, (*untagged, *tagged), strict=True):
        compare_field(field, defined, structs, version)


def compare_field(
    ours: FieldLayout, theirs: dict[str, Any], structs: dict[str, Any], version: int
) -> None:
    assert ours.is_array is theirs["type"].startswith("[]")
    name = theirs["type"].removeprefix("[]")
    kind = SPELLED.get(name, Kind.STRUCT)
    assert ours.kind is kind, ours.name
    assert ours.is_nullable is (version in Versions.parse(theirs.get("nullableVersions", "none")))
    if kind is Kind.STRUCT:
        assert ours.struct is not None
        assert ours.struct.cls.__name__.removeprefix("Request") == name
        compare(ours.struct, theirs.get("fields") or structs[name], structs, version)
    compare_default(ours, theirs, kind)


def compare_default(ours: FieldLayout, theirs: dict[str, Any], kind: Kind) -> None:
    default = theirs.get("default")
    if default == "null":
        assert ours.default is None, ours.name
    elif ours.default is None:
        assert ours.is_nullable or kind is Kind.STRUCT, ours.name
    elif ours.is_array or kind is Kind.STRUCT:
        assert isinstance(ours.default, DefaultFactory), ours.name
    elif kind is Kind.UUID:
        assert ours.default.int == 0
    elif kind in EMPTY:
        assert str(ours.default).lower() == str(default or EMPTY[kind]).lower(), ours.name
    else:
        assert ours.default == int(str(default or 0), 0), ours.name


@pytest.mark.parametrize("api_key", sorted(set(ApiKey) - NOT_IN_KAFKA_PYTHON))
@pytest.mark.parametrize("direction", [REQUEST, RESPONSE])
def test_versions_are_as_kafka_defines_them(api_key: ApiKey, direction: str) -> None:
    loaded, _ = definition(api_key, direction)
    valid = Versions.parse(loaded["validVersions"])
    assert loaded["apiKey"] == api_key
    assert api_key.max_version in valid or (api_key, api_key.max_version) in LATER
    assert api_key.versions[0] == (0 if api_key is ApiKey.PRODUCE else valid.first)
    flexible = loaded["flexibleVersions"]
    first = NEVER if flexible == "none" else Versions.parse(flexible).first
    assert api_key.flexible_version == first
