"""Tells a story once for each way in which one message between brokers can be late.

    story       step 0 ── step 1 ── step 2 ── step 3 ── step 4 ── checks
    a request               sent ┄┄┄┄┄┴┄┄┄┄┄┄┄┄┄┴┄┄┄┄┄┄┄┄┄┴┄┄┄┄┄┄┄┄┄┘ delivered before one of these

A first run lists the requests. In each other run, one of them or its response is held back. A step
that needs it ends only when its sender has given it up and sent it again, so it is also delivered
after its retry; and in one run just before its sender would give up.

python -m tests.sim.brokers.stragglers              all cases; lists those that fail
python -m tests.sim.brokers.stragglers pool 17      one case
"""

import argparse
import asyncio
import logging
import random
import struct
import sys
from typing import Literal, NamedTuple, get_args

from broker.api.transactions import BATCHED_VERSION
from broker.listener.dispatch import Client
from klamm.common.errors import KlammError
from klamm.protocol.api import ApiKey
from tests.sim.brokers.broker import SimBroker
from tests.sim.brokers.network import Reply
from tests.sim.brokers.stories import HEAD_START_S, STORIES
from tests.sim.brokers.world import SETTINGS, BrokersWorld, FaultProfile
from tests.sim.loop import SimulatedLoop

SAMPLE_SIZE = 10
ALMOST_TOO_LATE_S = 0.9 * int(SETTINGS["replica_socket_timeout_ms"]) / 1_000

CLIENTS_FETCH_VERSION = 11
OF_TRANSACTIONS = ApiKey.ADD_PARTITIONS_TO_TXN, ApiKey.WRITE_TXN_MARKERS
"""Brokers send them, and fetch, in later versions than clients do."""

Leg = Literal["request", "response"]


class Request(NamedTuple):
    """One between brokers."""

    number: int
    """In the order of their arrival, from the first step on."""
    key: ApiKey
    step: int
    """During which it has arrived."""


class Case(NamedTuple):
    request: Request
    leg: Leg
    before_step: int | None
    """None: it is delivered after ALMOST_TOO_LATE_S, whatever the story does."""

    def __str__(self) -> str:
        number, key, step = self.request
        when = "almost too late" if self.before_step is None else f"before step {self.before_step}"
        return f"the {self.leg} of {key.name} {number}, from step {step}, arrives {when}"


class Run:
    """One run of a story. It sees all requests between brokers."""

    def __init__(self, case: Case | None) -> None:
        self.requests: list[Request] = []
        self.step = -1
        self.has_held = False
        self._case = case
        self._is_due = asyncio.Event()

    async def before_step(self) -> None:
        self.step += 1
        if self._case is not None and self._case.before_step == self.step:
            self._is_due.set()
            await asyncio.sleep(HEAD_START_S)

    def held_leg(self, frame: bytes) -> Leg | None:
        """Note a request. Returns whether it, or its response, is the one to hold back."""
        key, version = struct.unpack_from(">hh", frame)
        is_of_follower = key == ApiKey.FETCH and version > CLIENTS_FETCH_VERSION
        is_of_producer = key == ApiKey.ADD_PARTITIONS_TO_TXN and version < BATCHED_VERSION
        if self.step < 0 or is_of_producer or not (is_of_follower or key in OF_TRANSACTIONS):
            return None
        self.requests.append(Request(len(self.requests), ApiKey(key), self.step))
        is_held = self._case is not None and self._case.request == self.requests[-1]
        self.has_held |= is_held
        return self._case.leg if self._case is not None and is_held else None

    async def wait_until_due(self) -> None:
        if self._case is not None and self._case.before_step is None:
            await asyncio.sleep(ALMOST_TOO_LATE_S)
        else:
            await self._is_due.wait()


class _Gate:
    """Stands between the network and a broker."""

    def __init__(self, broker: SimBroker, run: Run) -> None:
        self._broker = broker
        self._run = run

    @property
    def incarnation(self) -> str | None:
        return self._broker.incarnation

    async def serve(self, frame: bytes, reply: Reply, client: Client) -> None:
        leg = self._run.held_leg(frame)
        if leg == "request":
            await self._run.wait_until_due()
        if leg != "response":
            await self._broker.serve(frame, reply, client)
            return
        responses: list[bytes | None] = []
        await self._broker.serve(frame, responses.append, client)
        await self._run.wait_until_due()
        for response in responses:
            reply(response)


def tell(story: str, case: Case | None = None) -> Run:
    """Run a story; without a case, nothing is held back.

    Raises:
        AssertionError: A check failed.
    """
    loop = SimulatedLoop(random.Random(0))
    run = Run(case)

    async def main() -> None:
        world = BrokersWorld(loop)
        for node_id, broker in world.brokers.items():
            world.network.servers[node_id] = _Gate(broker, run)
        await world.run(STORIES[story](world, run.before_step), FaultProfile, 0)

    try:
        loop.run_world(main())
    except (AssertionError, KlammError) as error:
        raise AssertionError(f"{story}: {case}: {error}") from error.__cause__ or error
    if case is not None and not run.has_held:
        raise LookupError(f"{story}: this run differs from the first, and lacks {case.request}")
    return run


def cases(story: str) -> list[Case]:
    """All cases of a story. The many fetches of followers come last."""
    run = tell(story)
    requests = sorted(run.requests, key=lambda request: request.key is ApiKey.FETCH)
    return [
        Case(request, leg, before_step)
        for request in requests
        for leg in get_args(Leg)
        for before_step in (None, *range(request.step + 1, run.step + 1))
        if request.step < run.step
    ]


def run_case(number: int, story: str) -> None:
    """Run one of `cases`, if there are so many. Raises as `tell`."""
    for case in cases(story)[number : number + 1]:
        tell(story, case)


def main() -> int:
    parser = argparse.ArgumentParser(description="Hold back each message between brokers in turn.")
    parser.add_argument("story", nargs="?", choices=STORIES, help="only this story")
    parser.add_argument("case", nargs="?", type=int, help="only the case with this number")
    parser.add_argument("--seed", type=int, help=f"run a random sample of {SAMPLE_SIZE} cases")
    arguments = parser.parse_args()
    logging.disable()
    failures = 0
    for story in [arguments.story] if arguments.story else STORIES:
        chosen = [row for row in enumerate(cases(story)) if arguments.case in (None, row[0])]
        if arguments.seed is not None:
            random.Random(arguments.seed).shuffle(chosen)
            del chosen[SAMPLE_SIZE:]
        for number, case in chosen:
            try:
                tell(story, case)
            except AssertionError as error:
                failures += 1
                print(f"case {number} of {error}", flush=True)
        print(f"{story}: {len(chosen)} cases", flush=True)
    return int(failures > 0)


if __name__ == "__main__":
    sys.exit(main())
