"""Measure the longest event loop step that a single Kafka request causes on a broker.

    python -m benchmarks.longest_steps_kafka

The first table has a row for each API. Its requests are derived from the message schemas: each
array, at any depth, is filled with repeated and with distinct rows, up to the API's limits and up
to the most that a broker reads. A user without any rights sends each request, and so does a user
who has all rights through ACLs. The broker runs in this process. It knows 10,000 topics, a topic
with 10,000 partitions, 10,000 quotas, users, groups and transactional ids, and 20,000 ACLs. The
garbage collector skips this state, so that its rare full runs are not blamed on a request. With
all APIs this part takes long; `--apis` and `--rows` shorten it.

The second table is about large changes of the metadata, which every broker applies. They are made
one after the other in a real cluster, whose broker reports only its longest step since it started.

All figures are CPU time.
"""

import asyncio
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks import command, large_changes
from benchmarks.results import Results, Row, Table, Unit
from broker.collisions import salt_uuids
from klamm.common import event_loop, gc_tuning
from klamm.protocol.api import ApiKey
from klamm.protocol.reader import ELEMENTS_MAX
from tests.costs import quick_collections
from tests.unit.broker.api import floods
from tests.unit.broker.api.large_state import State, large_broker, set_privileged
from tests.unit.broker.api.one_broker import OneBroker

STATE = State(names=10_000, broad_acls=5_000, groups=10_000, wide_groups=20, local_partitions=5_000)
SMALL_STATE = State(names=50, broad_acls=5, groups=5, wide_groups=2, local_partitions=50)
SMALL_ROWS = 50

REMARKED_MS = 100
"""The request behind a longer step is named below the table."""


def row_of(key: ApiKey) -> Row:
    return Row(key.title, Unit.MILLISECONDS)


async def measure_api(
    broker: OneBroker, key: ApiKey, rows_max: int, users: dict[bool, Results]
) -> None:
    """Send all floods of an API. `users` has the results, by whether the user is privileged."""
    steps: dict[bool, list[tuple[float, str]]] = {is_privileged: [] for is_privileged in users}
    for flood in floods.floods_of(key):
        for rows in sorted({min(size, rows_max) for size in floods.sizes_of(flood)}):
            frame = floods.frame_for(broker, flood, rows)
            for is_privileged, own in steps.items():
                set_privileged(broker, is_privileged=is_privileged)
                step_ms = 1_000 * await floods.longest_step_s(broker, frame)
                own.append((step_ms, f"{flood}, {rows:,} rows" if flood.path else str(flood)))
    for is_privileged, results in users.items():
        step_ms, request = max(steps[is_privileged])
        results.note(row_of(key), step_ms)
        if step_ms > REMARKED_MS:
            results.remarks.append(f"{key.title}, {results.system}: {request}.")
            results.say(request)


async def measure_requests(keys: Sequence[ApiKey], state: State, rows_max: int) -> Table:
    users = {False: Results("without rights"), True: Results("with all rights")}
    with tempfile.TemporaryDirectory() as directory:
        async with large_broker(Path(directory), state) as broker:
            with quick_collections():
                for key in keys:
                    with users[True].part(key.title):
                        await measure_api(broker, key, rows_max, users)
    return Table("longest step of a request", list(map(row_of, keys)), list(users.values()))


def main() -> int:
    parser = command.new_parser(__doc__, with_kafka=False)
    parts = ("requests", "changes")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts, help="default: both")
    titles = [key.title for key in floods.KEYS]
    parser.add_argument("--apis", nargs="+", choices=titles, default=titles, metavar="API")
    parser.add_argument("--rows", type=int, default=ELEMENTS_MAX, help="the most in a request")
    options = command.prepare(parser)
    tables = []
    if "requests" in options.parts:
        # These are the settings of a broker's own process.
        gc_tuning.collect_rarely(gc_tuning.YOUNG_OBJECTS_OF_NODES_MAX)
        event_loop.prefer_event_loop()
        salt_uuids()
        keys = [key for key in floods.KEYS if key.title in options.apis]
        state = SMALL_STATE if options.small else STATE
        rows_max = SMALL_ROWS if options.small else options.rows
        with asyncio.Runner(loop_factory=event_loop.new_event_loop) as runner:
            tables.append(runner.run(measure_requests(keys, state, rows_max)))
    if "changes" in options.parts:
        tables.append(large_changes.measure(is_small=options.small))
    return command.report(*tables)


if __name__ == "__main__":
    sys.exit(main())
