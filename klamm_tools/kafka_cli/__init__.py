"""Kafka's command line tools, under Kafka's names: `kafka-topics`, `kafka-configs`, …

They work with clusters of Klamm and of Apache Kafka. Options, output and exit status are the same
as in Apache Kafka 4.4, without its log lines and stack traces. `tests/process/kafka_cli` compares
the output with recorded output of Kafka's own tools.

Each tool is one module, which calls the functions of `klamm_tools.admin_client`:
`kafka-get-offsets` is `get_offsets`. The other modules support the tools:

    options             the argument parsers, and the options of all tools
    command             runs a tool: its exit status, and its requests to the cluster
    output              prints lines, tables and errors, with names escaped
    files               reads JSON and CSV files
    configs_parser      the options of kafka-configs
    group_options       the options that kafka-consumer-groups and kafka-share-groups share
    reset_offsets       --reset-offsets of kafka-consumer-groups
    reassignment_files  the JSON files of kafka-reassign-partitions
    initial_users       the values of kafka-storage format --add-scram
    clients             creates librdkafka's clients for the console tools
    client_options      the console tools' options for properties
    line_reader         converts the console producer's input to records
    topic_producer      sends records for the console producer and the producer performance test
    subscription        subscribes for the console consumer and the consumer performance test
    consumer_loop       the code that the two console consumers share
    record_format       formats the records that the console consumers print
    offsets_format      formats the commits in __consumer_offsets

Modules import their dependencies late, because a tool has to start within a third of a second of
CPU time.
"""
