"""Every version of every message has the fields of the JSON schema in Kafka's own jar.

Needs Kafka's jars (`make kafka-jars`), but no Java; skipped without them. To see what a new release
of Kafka changes, raise the version in tests/java/pom.xml and fetch the jars again.
"""

import json
import re
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, RESPONSE, message_layout
from klamm.protocol.layout import StructLayout
from klamm.protocol.schema import Versions
from tests.unit.klamm.protocol.random_messages import kafkas_tagged

JARS = Path(__file__).resolve().parents[4] / "build" / "kafka-jars"

pytestmark = pytest.mark.skipif(not JARS.exists(), reason="needs `make kafka-jars`")

FORMER_NAMES = {("TxnOffsetCommitRequest", "GenerationIdOrMemberEpoch"): "GenerationId"}
"""Fields that Kafka has renamed. Names are not sent, but they reveal swapped fields."""

Schema = dict[str, Any]
"""A message or a field, as Kafka's JSON has it."""


class Field(NamedTuple):
    """All that decides how a field is encoded, and its name."""

    depth: int
    name: str
    """In lower case and without underscores."""
    type: str
    is_array: bool
    is_nullable: bool
    tag: int | None


@pytest.fixture(scope="module")
def schemas() -> dict[tuple[int, str], Schema]:
    """By API key and "request" or "response"."""
    (path,) = JARS.glob("kafka-clients-*.jar")
    by_api = {}
    with zipfile.ZipFile(path) as jar:
        for name in jar.namelist():
            if re.fullmatch(r"common/message/\w+(Request|Response)\.json", name):
                without_comments = re.sub(r"(?m)^\s*//.*$", "", jar.read(name).decode())
                schema = json.loads(without_comments, strict=False)
                for field in schema.get("fields", []):
                    field["name"] = FORMER_NAMES.get((schema["name"], field["name"]), field["name"])
                by_api[schema["apiKey"], schema["type"]] = schema
    return by_api


@pytest.mark.parametrize("api", ApiKey, ids=lambda api: api.name)
def test_the_fields_are_kafkas(api: ApiKey, schemas: dict[tuple[int, str], Schema]) -> None:
    for direction, kind in ((REQUEST, "request"), (RESPONSE, "response")):
        schema = schemas[api, kind]
        structs = {struct["name"]: struct["fields"] for struct in schema.get("commonStructs", [])}
        # Klamm also serves some old versions that Kafka has removed from its schemas.
        versions = [version for version in api.versions if has(schema, "validVersions", version)]
        assert api.versions[-1] in versions
        for version in versions:
            layout = message_layout(api, version, direction)
            where = f"{schema['name']} version {version}"
            assert layout.is_flexible == has(schema, "flexibleVersions", version), where
            expected = kafka_fields(schema.get("fields", []), structs, version)
            assert list(klamm_fields(layout)) == list(expected), where


def test_the_latest_stable_versions_are_supported(schemas: dict[tuple[int, str], Schema]) -> None:
    behind = {}
    for api in ApiKey:
        schema = schemas[api, "request"]
        latest = Versions.parse(schema["validVersions"]).last
        if schema.get("latestVersionUnstable"):
            latest -= 1
        if api.versions[-1] < latest:
            behind[api.name] = latest
    assert behind == {}


def has(schema: Schema, key: str, version: int) -> bool:
    """Whether the range of versions under `key` includes this one."""
    return version in Versions.parse(schema.get(key, "none"))


def kafka_fields(
    fields: list[Schema], structs: dict[str, list[Schema]], version: int, depth: int = 0
) -> Iterator[Field]:
    """The fields in the order of the wire, each followed by its own fields."""
    present = [field for field in fields if has(field, "versions", version)]
    untagged = [field for field in present if not has(field, "taggedVersions", version)]
    tagged = [field for field in present if has(field, "taggedVersions", version)]
    for field in untagged + sorted(tagged, key=lambda field: int(field["tag"])):
        type_name = field["type"].removeprefix("[]")
        is_struct = type_name[0].isupper()
        yield Field(
            depth=depth,
            name=field["name"].lower(),
            type="struct" if is_struct else type_name,
            is_array=field["type"].startswith("[]"),
            is_nullable=has(field, "nullableVersions", version),
            tag=int(field["tag"]) if field in tagged else None,
        )
        if is_struct:
            nested = field.get("fields") or structs[type_name]
            yield from kafka_fields(nested, structs, version, depth + 1)


def klamm_fields(layout: StructLayout, depth: int = 0) -> Iterator[Field]:
    """The fields in the order of the wire, each followed by its own fields."""
    for field in (*layout.fields, *kafkas_tagged(layout)):
        yield Field(
            depth=depth,
            name=field.name.replace("_", ""),
            type=field.kind.name.lower(),
            is_array=field.is_array,
            is_nullable=field.is_nullable,
            tag=field.tag,
        )
        if field.struct is not None:
            yield from klamm_fields(field.struct, depth + 1)
