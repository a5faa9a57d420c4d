"""The routes for producing records that are compatible with Confluent's REST API v2.

    POST /topics/orders    {"records": [{"key": …, "value": …, "partition": 0}]}

The content type says whether keys and values are JSON, or bytes in base64.
"""

import asyncio
from typing import Annotated, Any, Literal

from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import Field, ValidationError

from klamm.common.errors import ApiError, ErrorCode, IndefiniteError, UnreachableError
from klamm_tools.admin_client import topics
from klamm_tools.http.rest import exact_json, records
from klamm_tools.http.rest.cluster import (
    Body,
    Cluster,
    DefaultCluster,
    Json,
    RestRoute,
    brokers_of,
    format_validation_errors,
    status_of,
)
from klamm_tools.http.rest.records import INT32_MAX, Data, NewRecord, Result

CONTENT_TYPE = "application/vnd.kafka.v2+json"
_FORMATS: dict[str, Literal["JSON", "BINARY"]] = {
    "application/vnd.kafka.json.v2+json": "JSON",
    "application/vnd.kafka.binary.v2+json": "BINARY",
    CONTENT_TYPE: "BINARY",
}

NO_TOPIC = 40401
NO_PARTITION = 40402
NOT_RETRIABLE = 50002
RETRIABLE = 50003
"""Values of `error_code`."""


class Record(Body):
    key: Any = None
    value: Any = None
    partition: Annotated[int, Field(ge=0, le=INT32_MAX)] | None = None


class Records(Body):
    records: Annotated[list[Record], Field(min_length=1)]


routes = APIRouter(prefix="/topics", route_class=RestRoute)


@routes.get("")
async def list_topic_names(cluster: DefaultCluster) -> JSONResponse:
    """Version 2: list the names of the topics."""
    return JSONResponse(await topics.names(cluster.client), media_type=CONTENT_TYPE)


@routes.post("/{topic}")
async def produce_to_topic(cluster: DefaultCluster, topic: str, request: Request) -> JSONResponse:
    """Version 2: produce `{"records": [{"key": …, "value": …, "partition": 0}]}`. The content type
    is `application/vnd.kafka.json.v2+json`, or `application/vnd.kafka.binary.v2+json` for base64.
    The response has an entry in `offsets` for each record, whose `error_code` is null if the record
    is stored. A missing topic is created if the brokers allow that."""
    return await _produce(cluster, topic, None, request)


@routes.post("/{topic}/partitions/{partition}")
async def produce_to_partition(
    cluster: DefaultCluster, topic: str, partition: int, request: Request
) -> JSONResponse:
    """Version 2: produce records to one partition."""
    return await _produce(cluster, topic, partition, request)


async def _produce(
    cluster: Cluster, topic: str, partition: int | None, request: Request
) -> JSONResponse:
    new_records = await _read(request, partition)
    try:
        partitions = await topics.partitions_for_producer(cluster.client, topic)
    except ApiError as error:
        if error.code is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise
        return _not_found(NO_TOPIC, "Topic not found.")
    if any(record.partition_id not in (None, *partitions) for record in new_records):
        return _not_found(NO_PARTITION, "Partition not found.")
    results = await asyncio.to_thread(records.send, brokers_of(request), topic, new_records)
    response = {
        "offsets": [*map(_offset_json, results)],
        "key_schema_id": None,
        "value_schema_id": None,
    }
    return JSONResponse(response, media_type=CONTENT_TYPE)


async def _read(request: Request, partition: int | None) -> list[NewRecord]:
    """The records in the body.

    Raises:
        HTTPException, ValueError: One of them is invalid.
    """
    content_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    kind = _FORMATS.get(content_type)
    if kind is None:
        allowed = " or ".join(list(_FORMATS)[:2])
        raise HTTPException(415, f"the content type must be {allowed}; schemas are not supported")
    try:
        body = Records.model_validate(exact_json.DECODER.decode(await records.read_body(request)))
        new_records = [
            NewRecord(
                partition_id=record.partition if partition is None else partition,
                key=Data(type=kind, data=record.key),
                value=Data(type=kind, data=record.value),
            )
            for record in body.records
        ]
        for record in new_records:  # Nothing is stored if one of them is invalid.
            records.encode(record.key), records.encode(record.value)
    except ValidationError as error:
        raise HTTPException(422, format_validation_errors(error.errors())) from None
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None
    return new_records


def _not_found(code: int, message: str) -> JSONResponse:
    return JSONResponse({"error_code": code, "message": message}, 404, media_type=CONTENT_TYPE)


def _offset_json(result: Result) -> Json:
    if isinstance(result, tuple):
        _, stored = result
        position = {"partition": stored.partition(), "offset": stored.offset()}
        return {**position, "error_code": None, "error": None}
    code = RETRIABLE if isinstance(result, IndefiniteError | UnreachableError) else NOT_RETRIABLE
    return {"partition": None, "offset": None, "error_code": code, "error": status_of(result)[2]}
