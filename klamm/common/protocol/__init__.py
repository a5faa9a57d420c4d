"""The Kafka wire protocol: bytes to messages and back. Pure: no loop, socket, clock or file.

    frame ──▶ header ──▶ codec ──▶ messages.fetch.FetchRequest ──▶ a handler
                          │  ▲
              compiled once per (API, version, direction)
                          │  │
       reader, writer ◀───┘  └── schema: what the fields of messages/ are on the wire

`api` has the table of APIs and versions, and `messages/` one file for each API, with the class
names of Kafka's message definitions. `results` finds the results for the elements of a request.
`consumer_protocol` has what members of a group send each other through the broker, and
`embedded` encodes such structs inside messages and records. `layout` has the fields of a message in
one version, from which `source` builds the code of readers and writers. `varint` encodes varints,
and `errors` has the error types.

The input may be any bytes from a client. The result is a complete and valid message, or
`MalformedFrameError`. Lengths and counts are compared with the remaining bytes before memory is
allocated for them.
"""
