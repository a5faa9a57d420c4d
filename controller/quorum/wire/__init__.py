"""The quorum's gRPC transport.

service    the gRPC service, which validates requests and passes them to the driver
observers  tracks the progress of brokers and other observers
check_ins  passes on the brokers' claims, and keeps their reports about clocks
downloads  serves snapshots, and keeps them from being deleted during a download
peers      the client side: a fetch stream to the leader, and unary calls to voters
addresses  each peer's possible addresses, from the log, the configuration and other peers
messages   converts between protobuf messages and the messages of `controller/raft`
describe   builds the response to DescribeQuorum
reachability  decides which controllers are in contact with this one, for that response
probe      checks which node responds at an endpoint before the endpoint is written to the log
"""
