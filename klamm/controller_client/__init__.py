"""The client for the controllers' gRPC services, used by brokers and the command line.

    ControllerClient ── calls ──▶ Controllers ── who leads? ──▶ any controller (FindController)
         │                             │
         │                   node_channel.py: a channel and its stubs for each address
         │
         ├─ changes, sessions   sent to the active controller; retried if that is safe
         └─ queries, Watch      sent to any controller; another one is tried if it fails

If a controller rejects a call and names the leader, the client immediately retries there. If the
connection to the leader breaks, the client asks every controller for a leader with a higher epoch.
The controllers hold these requests until one is elected, so the client learns the new leader right
after the election without polling.

`controllers` remembers the leader, and is composed of these parts:

    leader_search   asks all addresses until one identifies the leader
    discovery       sends FindController, checks responses, and learns the voters' addresses
    cluster_guard   tracks which cluster responds where, so that a client never switches clusters
    connections     keeps one connection per address, and replaces it when needed

`observations` describes what was seen at each address. `surveying` gets each controller's state.
`current_client` makes a new client when another cluster has taken the place of the old one.

`paging` iterates over the pages of a list. `item_errors` raises a response's per-item errors.
`kafka_quorum` converts Kafka's messages about the quorum to this client's messages, and back.
"""
