"""All pages of a list show one state, and a token never leads to a wrong page."""

import zlib
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest

from controller.server.metadata_service import NAME, MetadataService
from klamm.common.clock import SystemClock
from klamm.common.ids import Offset
from klamm.metadata.loader import MetadataLoader
from klamm.rpc.status import BadRequestError, CompactedError
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub, add_MetadataServiceServicer_to_server
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, an_image, created, refused, serving


class Controller:
    """A controller whose log has the topics t1, t3 and t5."""

    stub: Any

    def __init__(self) -> None:
        self.quorum = FakeQuorum()
        self.metadata = FakeMetadata()
        self.service = MetadataService(self.quorum, self.metadata, SystemClock())
        self._loader = MetadataLoader()
        self.create(1, 3, 5)

    def create(self, *numbers: int) -> None:
        batch = created(self.quorum.high_watermark, *numbers)
        self.quorum.commit(batch)
        self.quorum.index = self.quorum.high_watermark
        self._loader.load(batch, self.quorum.high_watermark)
        self.metadata.set_image(self._loader.image)

    def register(self, server: Any) -> None:
        add_MetadataServiceServicer_to_server(self.service, server)

    async def first_token(self, **fields: Any) -> str:
        page = await self.stub.DescribeTopics(pb.DescribeTopicsRequest(page_size=1, **fields))
        assert [topic.name for topic in page.topics] == ["t1"]
        return str(page.next_page_token)

    async def next_page(self, token: str, **fields: Any) -> tuple[int, list[str]]:
        page = await self.stub.DescribeTopics(pb.DescribeTopicsRequest(page_token=token, **fields))
        return page.header.offset, [topic.name for topic in page.topics]


@pytest.fixture
async def one() -> AsyncIterator[Controller]:
    controller = Controller()
    async with serving(NAME, controller.register) as channel:
        controller.stub = MetadataServiceStub(channel)
        yield controller


other = one


async def why_refused(call: object) -> str:
    error = await refused(call)
    assert isinstance(error, BadRequestError)
    return error.violations["page_token"]


async def test_later_pages_have_the_state_of_the_first_at_any_controller(
    one: Controller, other: Controller
) -> None:
    token = await one.first_token()
    for controller in (one, other):
        controller.create(2, 4)
        assert await controller.next_page(token) == (3, ["t3", "t5"])


async def test_only_the_controller_of_the_first_page_needs_no_log(
    one: Controller, other: Controller
) -> None:
    token = await one.first_token()
    for controller in (one, other):
        controller.create(2, 4)
        controller.quorum.log_start_offset = Offset(5)
    assert await one.next_page(token) == (3, ["t3", "t5"])
    assert isinstance(await refused(other.next_page(token)), CompactedError)


async def test_the_pages_of_an_exact_query_may_be_within_a_decision(one: Controller) -> None:
    one.create(2, 4)
    exact = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=4)
    token = await one.first_token(consistency=exact)
    assert await one.next_page(token, consistency=exact) == (3, ["t3", "t5"])


async def test_any_damage_to_a_token_is_noticed(one: Controller) -> None:
    token = await one.first_token()
    damaged = {"garbage", "9" * 5_000, "é:é:é:é", token + "0"}
    for at in range(1, len(token)):
        damaged.add(token[:at])
        damaged.add(token[:at] + chr(ord(token[at]) ^ 1) + token[at + 1 :])
    for text in damaged:
        assert "is damaged" in await why_refused(one.next_page(text)), text


@pytest.mark.parametrize(
    "key", ["%é" * 1_000, "%" * 1_000, "%41" * 600_000], ids=["unicode", "percent", "long"]
)
async def test_a_forged_key_that_is_slow_to_decode_is_refused(one: Controller, key: str) -> None:
    beginning, _key, _checksum = (await one.first_token()).rsplit(":", 2)
    body = f"{beginning}:{key}"
    assert await why_refused(one.next_page(f"{body}:{zlib.crc32(body.encode()):08x}"))


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (pb.DescribeTopicsRequest(names=["t3", "t5"]), "another query"),
        (pb.DescribeTopicsRequest(with_effective_configs=True), "another query"),
        (pb.ListTopicsRequest(), "another query"),
        (pb.ListBrokersRequest(), "another query"),
        (pb.ListAclsRequest(), "another query"),
        (
            pb.DescribeTopicsRequest(
                consistency=pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=2)
            ),
            "at offset 3",
        ),
        (
            pb.DescribeTopicsRequest(
                consistency=pb.Consistency(level=pb.CONSISTENCY_LEVEL_BOUNDED, min_offset=4)
            ),
            "at offset 3",
        ),
    ],
)
async def test_a_token_is_refused_by_another_query(
    one: Controller, request_: Any, reason: str
) -> None:
    request_.page_token = await one.first_token()
    call = getattr(one.stub, type(request_).__name__.removesuffix("Request"))
    assert reason in await why_refused(call(request_))


async def test_a_token_is_refused_with_another_prefix(one: Controller) -> None:
    one.metadata.set_image(an_image(3, topics=("a1", "a2", "b1")))
    first = await one.stub.ListTopics(pb.ListTopicsRequest(name_prefix="a", page_size=1))
    request = pb.ListTopicsRequest(name_prefix="b", page_token=first.next_page_token)
    assert "another query" in await why_refused(one.stub.ListTopics(request))


async def test_a_token_is_refused_by_another_log(one: Controller, other: Controller) -> None:
    one.create(6)
    token = await one.first_token()
    assert "beyond the end of the log" in await why_refused(other.next_page(token))
    other.quorum.cluster_id = "xyz"
    assert "another query or cluster" in await why_refused(other.next_page(token))


async def test_a_token_is_refused_if_the_cluster_uid_arrives_during_the_call(
    one: Controller, other: Controller, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = one.metadata.image
    one.metadata.set_image(replace(image, cluster_uid=UUID(int=1)))
    other.metadata.set_image(an_image(0))

    async def read_index(_: int) -> Offset:
        other.metadata.set_image(replace(image, cluster_uid=UUID(int=2)))
        return image.provenance.offset

    monkeypatch.setattr(other.quorum, "read_index", read_index)
    assert "another cluster" in await why_refused(other.next_page(await one.first_token()))
