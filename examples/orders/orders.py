"""Takes orders over HTTP and writes them to Kafka.

    uvicorn orders:app        with KAFKA=localhost:9092

The response is 201 when all in-sync replicas have the order, and 503 if it could not be written.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiokafka import AIOKafkaProducer
from aiokafka.errors import KafkaError
from fastapi import FastAPI, HTTPException, Request
from pydantic import BaseModel

TOPIC = "orders"


class Order(BaseModel):
    customer: str
    item: str


def create_app(bootstrap_servers: str) -> FastAPI:
    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        # Idempotent, so that a retry does not write the order twice.
        producer = AIOKafkaProducer(bootstrap_servers=bootstrap_servers, enable_idempotence=True)
        async with producer:
            app.state.producer = producer
            yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/orders", status_code=201)
    async def place(order: Order, request: Request) -> Order:
        producer: AIOKafkaProducer = request.app.state.producer
        value = order.model_dump_json().encode()
        key = order.customer.encode()
        try:
            await producer.send_and_wait(TOPIC, value, key=key)
        except KafkaError as error:
            raise HTTPException(503, "the order was not kept, please try again") from error
        return order

    return app


app = create_app(os.environ.get("KAFKA", "localhost:9092"))
