"""Measure the cost of TLS and ACLs.

    python -m benchmarks.security

Two Klamm clusters with one broker each are measured in turns: one with TLS and ACLs, and one
without. The client is librdkafka.
"""

import sys
from tempfile import TemporaryDirectory

from benchmarks import command, records
from benchmarks.results import Results, Row, Table, Unit
from klamm_tools.testing import Cluster

RECORD_BYTES = 1_000
PRODUCE = Row("throughput of a producer", Unit.PERCENT)
CONSUME = Row("throughput of a consumer", Unit.PERCENT)
LATENCY = Row("time until a single record is acknowledged", Unit.PERCENT)
ROWS = (PRODUCE, CONSUME, LATENCY)


def one_round(cluster: Cluster, is_small: bool) -> dict[Row, float]:
    """Measure the absolute figures, of which the table shows ratios."""
    settings = cluster.client_settings
    megabytes = 5 if is_small else 200
    with records.new_topic(settings) as topic:
        return {
            PRODUCE: records.produce(settings, topic, RECORD_BYTES, megabytes),
            CONSUME: records.consume(settings, topic, RECORD_BYTES, megabytes),
            LATENCY: records.latency_s(settings, topic, 10 if is_small else 1_000),
        }


def main() -> int:
    options = command.prepare(command.new_parser(__doc__, with_kafka=False))
    results = Results("Klamm")
    with (
        results.part("TLS and ACLs"),
        TemporaryDirectory() as directory,  # Without one, the nodes would skip fsync.
        Cluster(directory=f"{directory}/plain") as plain_cluster,
        Cluster(directory=f"{directory}/secure", secure=True) as secure_cluster,
    ):
        for _ in command.rounds(options.small):
            plain = one_round(plain_cluster, options.small)
            secure = one_round(secure_cluster, options.small)
            for row in ROWS:
                results.note(row, 100 * secure[row] / plain[row])
    return command.report(Table("with TLS and ACLs, relative to plaintext", ROWS, [results]))


if __name__ == "__main__":
    sys.exit(main())
