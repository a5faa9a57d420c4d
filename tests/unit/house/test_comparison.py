"""The README's table is put together from the results of all parts of `make compare`."""

from benchmarks import many_partitions, small_cluster
from benchmarks.beside_kafka import Measured, real_part, small_part, summarize
from benchmarks.results import Results, markdown
from benchmarks.systems import TUNED


def test_the_tuned_kafka_has_only_the_failovers_and_a_failure_is_not_left_blank() -> None:
    all_rows = dict.fromkeys(small_cluster.ROWS, 9.0)
    tuned = Results("Kafka" + TUNED, {small_cluster.START: 8.0, small_cluster.BROKER_KILLED: 1.0})
    measured: Measured = [
        (small_part(1), [Results("Kafka", all_rows), tuned]),
        (real_part(100), [Results("Kafka", {many_partitions.CREATE: 7.0})]),
    ]
    assert markdown("", *summarize(measured)).splitlines() == [
        "|  | Kafka | Kafka, tuned |",
        "| --- | ---: | ---: |",
        "| Start, until the first write is acknowledged † | 9.0 s |  |",
        "| Memory of all six nodes † | 9 MB |  |",
        "| A broker is killed, until writes resume | 9.0 s | 1.0 s |",
        "| A machine is lost, until writes resume | 9.0 s | missing |",
        "| The active controller is killed, until a topic is created | 9.0 s | missing |",
        "| 100 partitions: create them, and write to each † | 7.0 s |  |",
        "| 100 partitions: a broker is killed, until each takes a write | missing |  |",
    ]
