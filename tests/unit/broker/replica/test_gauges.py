"""Brokers export metrics about each topic under Kafka's names."""

from broker.replica.gauges import by_topic


def test_metrics_are_summed_by_topic_and_sizes_are_given_by_partition() -> None:
    rows = [
        ("a", 0, 3, 10, (1, 2, 3, 4, 5, 6, 7)),
        ("a", 1, 0, 20, (10, 20, 30, 40, 50, 60, 70)),
        ("b", 0, 0, 0, (0,) * 7),
    ]
    shown = {
        (sample.name, *sample.labels.values()): sample.value
        for family in by_topic(rows)
        for sample in family.samples
    }
    assert shown["kafka_log_log_size", "a", "1"] == 20
    assert shown["kafka_cluster_partition_replicascount", "a", "0"] == 3
    assert shown["kafka_server_brokertopicmetrics_failedfetchrequests_total", "a"] == 77
    assert shown["kafka_server_brokertopicmetrics_bytesin_total", "a"] == 11
    assert shown["kafka_server_brokertopicmetrics_totalfetchrequests_total", "a"] == 55
    assert shown["kafka_server_brokertopicmetrics_messagesin_total", "b"] == 0
