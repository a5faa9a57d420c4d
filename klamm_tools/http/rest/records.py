"""The REST routes that read and produce records."""

import asyncio
import base64
import binascii
import json
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Annotated, Any, Literal
from urllib.parse import urlencode

from confluent_kafka import KafkaError, KafkaException, Message
from fastapi import APIRouter, HTTPException, Query, Request, Response
from pydantic import Field, ValidationError, field_validator

from klamm.config.security import LinkSecurity
from klamm.storage.records import printable_name
from klamm_tools.admin_client import records, topics
from klamm_tools.admin_client.librdkafka import producer_settings_of
from klamm_tools.admin_client.offsets import Timestamp
from klamm_tools.admin_client.producer_consumer import POLL_S, Producer, client_config, failure
from klamm_tools.admin_client.records import Positions, StoredRecord
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http.rest import exact_json
from klamm_tools.http.rest.cluster import (
    CLUSTER_PATH,
    TIMEOUT_S,
    Body,
    Cluster,
    ClusterFromPath,
    Json,
    RestRoute,
    brokers_of,
    format_validation_errors,
    status_of,
)

INT32_MAX = 2**31 - 1

RECORDS_MAX = 1_000
"""Limit for the records in a response."""

BODY_BYTES_MAX = 16 * 1024 * 1024

_POSITIONS = re.compile(r"\d{1,9}:\d{1,18}(,\d{1,9}:\d{1,18})*")
_NON_WHITESPACE = re.compile(r"\S")


class Data(Body):
    """A key or a value."""

    type: Literal["BINARY", "JSON", "STRING"]
    data: Any = None
    """BINARY: in base64."""


class Header(Body):
    name: str
    value: str | None = None
    """In base64."""

    @field_validator("name")
    @classmethod
    def check_name(cls, name: str) -> str:
        """librdkafka would abort this process if a name were not valid text."""
        name.encode()
        return name


class NewRecord(Body):
    partition_id: Annotated[int, Field(ge=0, le=INT32_MAX)] | None = None
    headers: tuple[Header, ...] = ()
    key: Data | None = None
    value: Data | None = None
    timestamp: datetime | None = None


Result = tuple[NewRecord, Message] | Exception
"""What became of a record."""

routes = APIRouter(prefix=f"{CLUSTER_PATH}/topics/{{topic}}/records", route_class=RestRoute)


@routes.get("")
async def read_records(
    cluster: ClusterFromPath,
    topic: str,
    start: Annotated[str, Query(alias="from")] = "earliest",
    partition: Annotated[int | None, Query(ge=0)] = None,
    limit: Annotated[int, Query(ge=1, le=RECORDS_MAX)] = 100,
    cut: Annotated[int | None, Query(ge=0)] = None,
    resume: Annotated[str | None, Query(pattern=f"^{_POSITIONS.pattern}$")] = None,
) -> Json:
    """Read the stored records of all partitions or of one partition, oldest first. Keys and values
    are truncated to `cut` bytes; a truncated key or value has the field `cut`. `from` is where to
    start: `earliest`, `latest`, an offset, `-10` for the last ten of each partition, a time such as
    `2026-12-31T18:00Z`, or `PARTITION:OFFSET,…` for only these partitions.

    `unavailable_partition_ids` lists the partitions that could not be read because they have no
    leader. `has_more` says whether the others continue after this page. The URL in `metadata.next`
    continues after the last record, even if there are no later records yet. It also covers
    partitions that return or are added later: its `resume`, a list of `PARTITION:OFFSET`, overrides
    `from` for the partitions that it names."""
    is_listed = _POSITIONS.fullmatch(start) is not None
    known = _parse_positions(start) if is_listed else {}
    wanted = set(known or await records.partitions_of(cluster.client, topic))
    if partition is not None:
        if partition not in wanted:
            raise HTTPException(404, f"{topic} has no partition {partition}")
        wanted = {partition}
    known |= _parse_positions(resume) if resume else {}
    if wanted - known.keys():
        known = await _find_positions(cluster, topic, start, wanted) | known
    positions = {index: known[index] for index in wanted & known.keys()}
    page = await records.read_page(cluster.client, topic, positions, limit)

    without_position = wanted - positions.keys()
    reached = ",".join(f"{index}:{offset}" for index, offset in sorted(page.next_positions.items()))
    query: dict[str, object] = {"from": reached}
    if not is_listed:
        # Once all partitions have a position, any other one is new, and so are all its records.
        query = {"from": start if without_position else "earliest", "resume": reached or None}
    query |= {"partition": partition, "limit": limit, "cut": cut}
    encoded = urlencode(
        {key: value for key, value in query.items() if value is not None}, safe=":,"
    )
    path = "topics", topic, "records"
    resources = [_record_json(cluster, topic, record, cut) for record in page.records]
    next_url = f"{cluster.related(*path)['related']}?{encoded}"
    return {
        **cluster.collection("KafkaRecord", path, resources, next_url),
        "unavailable_partition_ids": sorted({*without_position, *page.unavailable}),
        "has_more": page.has_more,
    }


def _parse_positions(text: str) -> Positions:
    pairs = (pair.split(":") for pair in text.split(","))
    return {int(index): int(offset) for index, offset in pairs}


async def _find_positions(
    cluster: Cluster, topic: str, start: str, partitions: Iterable[int]
) -> Positions:
    """Find the offsets at which reading begins. Partitions without a leader may be omitted.

    Raises:
        ValueError: `start` is invalid.
    """
    if re.fullmatch(r"-\d{1,9}", start):
        return await records.last_positions(cluster.client, topic, -int(start))
    if re.fullmatch(r"\d{1,18}", start):
        return dict.fromkeys(partitions, int(start))
    if start in ("earliest", "latest"):
        return await records.positions_at(cluster.client, topic, Timestamp[start.upper()])
    try:
        time_ms = max(0, round(datetime.fromisoformat(start).timestamp() * 1_000))
    except ValueError:
        allowed = "earliest, latest, an offset, -10, a time, or PARTITION:OFFSET,…"
        raise ValueError(f"from must be {allowed}, got {start!r}") from None
    return await records.positions_at(cluster.client, topic, time_ms)


@routes.post("")
async def produce_records(cluster: ClusterFromPath, topic: str, request: Request) -> Response:
    """Produce one record, or several as a sequence of JSON objects. The response has one JSON
    object for each record, with an `error_code` that is 200 if the record is stored."""
    await topics.describe(cluster.client, [topic])  # librdkafka would look for it for a while.
    body = await read_body(request)

    def results_text() -> str:
        results = send(brokers_of(request), topic, _parse_json_values(body))
        resources = (
            _success_json(cluster, topic, *result)
            if isinstance(result, tuple)
            else _error_json(result)
            for result in results
        )
        return "\n".join(map(json.dumps, resources))

    return Response(await asyncio.to_thread(results_text), media_type="application/json")


async def read_body(request: Request) -> str:
    """The request's body, as text.

    Raises:
        HTTPException: The body is too large.
        ValueError: It is not UTF-8.
    """
    data = bytearray()
    async for chunk in request.stream():
        data += chunk
        if len(data) > BODY_BYTES_MAX:
            raise HTTPException(413, f"the body must be at most {BODY_BYTES_MAX} bytes")
    return data.decode()


def _parse_json_values(text: str) -> list[object]:
    """The JSON values in a text. The whole text is parsed first, so that no record is produced if
    a later one is malformed.

    Raises:
        ValueError: The text is empty, or is not a sequence of JSON values.
    """
    values = []
    end = 0
    try:
        while start := _NON_WHITESPACE.search(text, end):
            value, end = exact_json.DECODER.raw_decode(text, start.start())
            values.append(value)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    if not values:
        raise ValueError("the body contains no record")
    return values


def send(brokers: Brokers, topic: str, records: Sequence[object]) -> list[Result]:
    """Produce records, each a NewRecord or its JSON, and block until all have a result.

    Raises:
        WrongClusterError: A broker's address leads to another cluster.
        UnreachableError: No broker responds.
    """
    servers = asyncio.run(brokers.for_librdkafka())
    return _RecordSender(_producer(servers, brokers.security), topic).send(records)


@lru_cache(maxsize=1)
def _producer(servers: str, security: LinkSecurity) -> Producer:
    properties = {
        "delivery.timeout.ms": str(round(TIMEOUT_S * 1_000)),
        "max.request.size": str(BODY_BYTES_MAX),
        # The producer outlives topics, and an idempotent producer can fail permanently if a topic
        # is recreated. Sending one request at a time keeps the records in order.
        "enable.idempotence": "false",
        "max.in.flight.requests.per.connection": "1",
    }
    settings = producer_settings_of(properties)
    return Producer(client_config(servers, security, **settings))


class _RecordSender:
    """Produces the records of a request, all at once."""

    def __init__(self, producer: Producer, topic: str) -> None:
        self._producer = producer
        self._topic = topic
        self._results: dict[int, Result] = {}
        self._has_refreshed = False

    def send(self, records: Sequence[object]) -> list[Result]:
        """Produce records, and wait for the responses. Returns a result for each."""
        for index, item in enumerate(records):
            try:
                record = NewRecord.model_validate(item)
                self._produce(record, partial(self._on_delivery, index, record))
            except ValidationError as error:
                self._results[index] = ValueError(format_validation_errors(error.errors()))
            except KafkaException as error:
                self._results[index] = failure(error.args[0])
            except RecursionError:
                self._results[index] = ValueError("the JSON is nested too deeply")
            except ValueError as error:
                self._results[index] = error
        while len(self._results) < len(records):  # It ends with the delivery timeout.
            self._producer.poll(POLL_S)
        return [self._results[index] for index in range(len(records))]

    def _produce(
        self, record: NewRecord, on_delivery: Callable[[KafkaError | None, Message], None]
    ) -> None:
        """Send one record.

        Raises:
            ValueError: The key or the value does not match its declared type.
            KafkaException: librdkafka refuses the record.
        """
        send = partial(
            self._producer.send,
            self._topic,
            record.partition_id,
            value=encode(record.value),
            key=encode(record.key),
            on_delivery=on_delivery,
            timestamp=round(record.timestamp.timestamp() * 1_000) if record.timestamp else 0,
            headers=[(header.name, _from_base64(header.value)) for header in record.headers],
        )
        try:
            send()
        except KafkaException as error:
            if self._has_refreshed or error.args[0].code() != KafkaError._UNKNOWN_PARTITION:  # noqa: SLF001
                raise
            # The producer may have last heard of the topic before the partition was added.
            self._has_refreshed = True
            self._producer.list_topics(self._topic, TIMEOUT_S)
            send()

    def _on_delivery(
        self, index: int, record: NewRecord, error: KafkaError | None, message: Message
    ) -> None:
        self._results[index] = (record, message) if error is None else failure(error)


def _error_json(error: Exception) -> Json:
    _, code, why = status_of(error)
    return {"error_code": code, "message": why}


def encode(data: Data | None) -> bytes | None:
    """The bytes of a key or a value.

    Raises:
        ValueError: The data does not match its type.
    """
    if data is None or data.data is None:
        return None
    if data.type == "JSON":
        return exact_json.dumps(data.data).encode()
    if not isinstance(data.data, str):
        raise ValueError(f"data of type {data.type} must be a string, got {data.data!r}")
    return data.data.encode() if data.type == "STRING" else _from_base64(data.data)


def _from_base64(text: str | None) -> bytes | None:
    try:
        return None if text is None else base64.b64decode(text, validate=True)
    except binascii.Error:
        raise ValueError(f"{text!r} is not valid base64") from None


def _success_json(cluster: Cluster, topic: str, record: NewRecord, message: Message) -> Json:
    return {
        "error_code": 200,
        "cluster_id": cluster.id,
        "topic_name": topic,
        "partition_id": message.partition(),
        "offset": message.offset(),
        "timestamp": time_text(message.timestamp()[1]),
        "key": _size(record.key, message.key()),
        "value": _size(record.value, message.value()),
    }


def _size(data: Data | None, encoded: bytes | None) -> Json | None:
    return None if data is None else {"type": data.type, "size": len(encoded or b"")}


def _record_json(cluster: Cluster, topic: str, stored: StoredRecord, max_bytes: int | None) -> Json:
    record = stored.record
    return {
        "kind": "KafkaRecord",
        "cluster_id": cluster.id,
        "topic_name": topic,
        "partition_id": stored.partition,
        "offset": record.offset,
        "timestamp": time_text(record.timestamp_ms),
        "headers": [
            {
                "name": printable_name(name),
                "value": None if value is None else base64.b64encode(value).decode(),
            }
            for name, value in record.headers
        ],
        "key": _data(record.key, max_bytes),
        "value": _data(record.value, max_bytes),
    }


def _data(data: bytes | None, max_bytes: int | None) -> Json | None:
    """Text as a STRING, and other bytes as BINARY."""
    if data is None:
        return None
    shown = data if max_bytes is None else data[:max_bytes]
    try:
        data.decode()
        fields = {"type": "STRING", "data": shown.decode(errors="ignore")}
    except UnicodeDecodeError:
        fields = {"type": "BINARY", "data": base64.b64encode(shown).decode()}
    return fields if len(shown) == len(data) else {**fields, "cut": True}


def time_text(timestamp_ms: int) -> str | None:
    """A record's time in ISO 8601; None if it has none, or an impossible one."""
    try:
        time = datetime.fromtimestamp(timestamp_ms / 1_000, UTC)
    except (ValueError, OverflowError, OSError):
        return None
    return None if timestamp_ms < 0 else f"{time:%Y-%m-%dT%H:%M:%S}.{timestamp_ms % 1_000:03}Z"
