"""The messages of each API as dataclasses, for all versions at once; one file per API.

    messages/fetch.py   FetchRequest ── FetchTopic ── FetchPartition
                        FetchResponse ── FetchableTopicResponse ── PartitionData

Each request is a `Request`, which names its API and its response.

The names come from Kafka's message definitions, with fields in snake_case, so that Kafka's
documentation applies. If a request and a response use one name for two structs, the name of the
request's struct begins with `Request`. Annotations and `wire` describe how a field is encoded: see
`klamm.protocol.schema`. A field that a version does not have is not written, and has its
default when read.
"""
