"""The metadata state machine, and the tasks of the active controller, which leads the quorum.

controller       handles the requests that change metadata
failure_detector decides which brokers are lost, and which may hold a lease
heartbeats       decides what a heartbeat does to its broker's state
metadata_progress  finds brokers whose metadata is stuck
background_tasks fences brokers, elects preferred leaders, writes no-op records
port_probes      finds out whether a broker's port still accepts connections
caller_rights    checks a caller's rights against the metadata that its call uses
id_allocator     chooses the first producer id after each controller election
mutation_quotas  limits how many partitions clients create and delete (KIP-599)
feature_updates  changes feature levels, after asking the voters what they support
voter_changes    adds, removes and replaces voters (KIP-853)
voter_updater    records changed endpoints of voters

These modules run on standbys too:

decisions        the state machine: replays committed records; on the leader, decides and proposes
snapshots        writes and deletes snapshots of the metadata
auto_join        asks the leader to make this controller a voter
"""
