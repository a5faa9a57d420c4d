"""The quorum's messages over gRPC.

service    the gRPC service: validates requests, and passes them to the driver. Observers get
           committed records only (observers, downloads)
peers      the clients: a stream of fetches to the leader, unary calls to voters
addresses  the addresses of each peer: from the log, the configuration, and other peers
messages   converts between protobuf messages and the messages of `controller/raft`
describe   builds the response to DescribeQuorum
hearing    decides which controllers this one can hear, for that response
probe      checks which node responds at an endpoint, before that is written to the log
"""
