"""The README's table is put together from the results of all parts of `make compare`."""

import pytest

from benchmarks import command, many_partitions, small_cluster
from benchmarks.beside_kafka import Measured, failovers_part, partitions_part, summarize
from benchmarks.in_turns import ratio_cell
from benchmarks.results import Results, Row, Table
from benchmarks.systems import TUNED


def test_the_tuned_kafka_has_only_the_failovers_and_a_failure_is_not_left_blank() -> None:
    all_rows = {row: [9.0] for row in small_cluster.ROWS}
    tuned = Results(
        "Kafka" + TUNED, {small_cluster.START: [8.0], small_cluster.BROKER_KILLED: [1.0]}
    )
    measured: Measured = [
        (failovers_part(is_small=True), [Results("Kafka", all_rows), tuned]),
        (
            partitions_part(many_partitions.SMALL_PLAN),
            [Results("Kafka", {many_partitions.CREATE: [7.0]})],
        ),
    ]
    table, *_ = summarize(measured).markdown().split("\n\n")
    assert table.splitlines() == [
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


def test_repeated_measurement_shows_median_and_range() -> None:
    assert Row("a start").cell([9.0, 1.5, 2.0]) == "2.0 s (1.5 to 9.0)"


def test_ratios_within_pairs_of_turns_ignore_drift_and_an_outlier() -> None:
    before = [100, 200, 300, 400, 500]
    after = [110, 240, 390, 560, 50]
    assert ratio_cell(before, after) == "1.20 (1.10 to 1.30)"


def test_missing_figure_fails_the_benchmark(capsys: pytest.CaptureFixture[str]) -> None:
    row = Row("a start")
    assert command.report(Table("", [row], [Results("Kafka", left_out={row})])) == 0
    assert command.report(Table("", [row], [Results("Kafka")])) == 1
    assert 'Kafka has no figure for "a start"' in capsys.readouterr().err
