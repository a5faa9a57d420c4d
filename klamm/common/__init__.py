"""Code shared by controllers and brokers. From `klamm`, they import only this and `klamm.v1`.

controller_client   finds the active controller, and retries a call if that is safe
quorum              one view of the quorum: who leads, why nobody does, who has no vote
not_ready, prose    the reasons in /readyz; lists of names in messages
node                starts and stops the process of a node
interrupts          keeps a command from losing Ctrl-C
turns, event_loop   let long work share the event loop; measure its longest step
metadata            the records of the metadata log, and the image that they add up to
log                 record batches, segments and recovery, in Kafka's file formats
directory           a node's data directory
data_format         the number of the format of all data; refuses data of another format
identity            tells clusters apart, also those with the same cluster id
protocol            the messages of Kafka's protocol
rpc, net            gRPC channels; sockets, and connections to brokers
security            TLS, passwords, tokens and ACLs
faults              the definition of a fault, and which requests match it
config, telemetry   configuration keys; logs, metrics and health pages

errors, ids, clock, request_limits    error types, identifiers, time, and limits of requests
frozen, persistent_map, collector     cheap copies of immutable values; garbage collection
"""
