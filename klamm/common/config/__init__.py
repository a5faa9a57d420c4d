"""Configuration with Kafka's keys. A node checks all keys before it starts.

    server.properties ─┐
    KAFKA_* environment ├─▶ load ──▶ Settings ──▶ BrokerConfig | ControllerConfig   (typed, frozen)
    --override key=value┘     │                          │
                              └─ StartError: all         └─ topic_defaults: TopicConfig, which the
                                 invalid keys and values     keys of each topic override

Later sources override earlier ones: file, environment, --override. `keys` defines the type of a
key. The tables of keys are in `node_keys`, `broker_keys`, `controller_keys`, `security_keys` and
`topic_keys`; `dynamic_keys` has those that can be changed while brokers run. `reference` generates
docs/reference/configuration.md. `client` reads the file of --command-config.
"""
