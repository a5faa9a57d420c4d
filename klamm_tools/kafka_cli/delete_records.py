"""`kafka-delete-records`: delete the records before an offset."""

import json
from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from klamm.common.errors import ApiError
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command, files
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

VERSION = 1
"""The version of the file's format."""

_TYPES = {"topic": (str, "String"), "partition": (int, "Integer"), "offset": (int, "Long")}
"""The fields of a partition, and Java's names for their types."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    before_offsets = _offsets(options.offset_json_file)
    say("Executing records delete operation")
    command.run_with_client(options, lambda client: _delete(client, before_offsets))
    return 0


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = ToolParser("kafka-delete-records", "Delete records before an offset.")
    parser.add_connection()
    parser.add_argument(
        "--offset-json-file",
        metavar="FILE",
        help=(
            'REQUIRED: {"partitions": [{"topic": "foo", "partition": 1, "offset": 1}], "version": '
            "1}. The offset -1 means the end of the partition."
        ),
    )
    options = parser.parse(arguments)
    parser.require(options, "bootstrap-server", "offset-json-file")
    return options


def _offsets(path: str) -> "dict[TopicPartition, int]":
    content = files.parse_json(files.read_data(path))
    _expect(content, dict, "JSON object")
    if (version := content.get("version", VERSION)) != VERSION:
        raise ToolError(f"Not supported version field value {json.dumps(version)}")
    if "partitions" not in content:
        raise ToolError("Missing partitions field")
    _expect(content["partitions"], list, "JSON array")
    offsets: dict[TopicPartition, int] = {}
    for partition_data in content["partitions"]:
        _expect(partition_data, dict, "JSON object")
        for field, (kind, name) in _TYPES.items():
            if field not in partition_data:
                raise ToolError(f"No such field exists: `{field}`")
            _expect(partition_data[field], kind, f"`{name}` value")
        partition = TopicPartition(partition_data["topic"], partition_data["partition"])
        if partition in offsets:
            raise ToolError(f"Offset json file contains duplicate topic partitions: {partition}")
        offsets[partition] = partition_data["offset"]
    return offsets


def _expect(value: object, kind: type[Any], name: str) -> None:
    allowed = files.LONG_RANGE if "Long" in name else files.INTEGER_RANGE
    if not (files.is_integer(value, allowed) if kind is int else isinstance(value, kind)):
        raise ToolError(f"Expected {name}, received {json.dumps(value)}")


async def _delete(client: "KafkaClient", before_offsets: "dict[TopicPartition, int]") -> None:
    from klamm_tools.admin_client import offsets
    from klamm_tools.admin_client.error_descriptions import java_text

    deleted = await offsets.delete_records(client, before_offsets)
    say("Records delete operation completed:")
    for (topic, partition), result in deleted.items():
        if isinstance(result, ApiError):
            text = f"error: {java_text(result)}"
        else:
            text = f"low_watermark: {result}"
        say(f"partition: {topic}-{partition}\t{text}")
