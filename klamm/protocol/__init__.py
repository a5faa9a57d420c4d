"""Encodes and decodes Kafka's wire protocol. This package does no I/O.

    frame ──▶ header ──▶ codec ──▶ messages.fetch.FetchRequest ──▶ a handler
                          │  ▲
              compiled once per (API, version, direction)
                          │  │
       reader, writer ◀───┘  └── schema: what the fields of messages/ are on the wire

    api                the table of APIs and versions
    messages/          one module per API, using the class names from Kafka's message definitions
    results            matches each element of a request with its result in the response
    consumer_protocol  the data that group members exchange through the broker
    embedded           encodes structs that are nested inside messages and records
    layout             the fields of a message in one version
    source             builds the source code of the generated readers and writers
    varint, errors     variable-length integers, and the error types

The input is untrusted. Decoding either returns a complete, valid message or raises
`MalformedFrameError`. Lengths and counts are checked against the remaining bytes before any memory
is allocated.
"""
