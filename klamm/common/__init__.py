"""Code shared by controllers and brokers. From `klamm`, they import only this and `klamm.v1`.

controller_client   finds the active controller, and retries a call if that is safe
quorum              works out and describes the state of the quorum
not_ready           the reasons that /readyz gives when a node is not ready
prose               formats lists of names for messages
node                starts and stops the process of a node
interrupts          keeps a command from losing Ctrl-C
turns               lets long-running work share the event loop
event_loop          measures how long the event loop is blocked
metadata            the records of the metadata log, and the image that they add up to
log                 record batches, segments and recovery, in Kafka's file formats
directory           a node's data directory
data_format         defines the data format version, and rejects data in any other format
identity            tells clusters apart, even if they have the same cluster id
protocol            the messages of Kafka's protocol
rpc, net            gRPC channels; sockets, and connections to brokers
security            TLS, passwords, tokens and ACLs
faults              the definition of a fault, and which requests match it
config              loads and validates the configuration
telemetry           logs and metrics

errors, ids, clock, request_limits    error types, identifiers, time, and limits of requests
frozen, persistent_map, collector     cheap copies of immutable values; garbage collection
"""
