"""Configuration with Kafka's keys. A node checks all keys before it starts.

    server.properties ─┐
    KAFKA_* environment ├─▶ load ──▶ Settings ──▶ BrokerConfig | ControllerConfig   (typed, frozen)
    --override key=value┘     │                          │
                              └─ StartError: all         └─ topic_defaults: TopicConfig, which the
                                 invalid keys and values     keys of each topic override

Later sources override earlier ones: file, environment, --override.

    load, sources, settings   read the sources, and collect each key's value and all problems
    broker, controller, node  the typed configuration of each role, and what both roles share
    topic, security           the typed configuration of a topic, and of TLS, SASL and ACLs
    combined_mode             LOG_DIR/meta.properties of a node with both roles
    client                    reads the file of --command-config
    properties, jaas, listeners, durations, initial_topics    parsers of files and values

    keys                      defines a key's type, default and allowed values, and parses them
    node_keys, broker_keys, controller_keys, security_keys, share_keys    the keys of nodes
    topic_keys, group_keys, client_metrics_keys    the keys of topics, groups and subscriptions
    dynamic_keys              the keys that can be changed while brokers run
    restore_keys              the key that pauses expiry after a restore
    throttles                 the keys of replication quotas, and their values
    kafka_keys                Kafka's keys that are accepted, but have no effect
    reference                 generates docs/reference/configuration.md
"""
