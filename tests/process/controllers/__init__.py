"""The quorum of controllers: its voters, disks, links, APIs and decisions.

test_dynamic_quorum.py          voters that are added and removed with Kafka's commands
test_growth.py                  a local cluster's quorum grows and shrinks under load
test_members.py                 controllers that were removed, lack their disk, or are misconfigured
test_hand_over.py               transfers of the leadership
test_no_vote.py                 a controller without a vote
test_no_majority.py             what commands and APIs say without a majority
test_outage.py                  what works without a majority, and what does not
test_outage_monitoring.py       events, metrics and health checks through an outage
test_recover.py                 a survivor continues after the loss of the majority
test_backup.py                  a backup starts a new cluster
test_disks.py                   damaged and full disks
test_full_of_segments.py        a disk that is full of old segments
test_wiped_disks.py             most disks are wiped at once
test_snapshots.py               nodes that were down while the log was trimmed
test_narrow_links.py            snapshots on slow links
test_slow_links.py              connections over links with a long round trip
test_namespaces.py              linearizability under faults, in network namespaces
test_namespace_history.py       the check of that test's history
test_delays.py                  the delays of that test's network
test_grpc.py                    the gRPC services
test_python_client.py           `klamm.client`
test_identity.py                clients stay with their cluster, beside one with the same id
test_long_lived_client.py       one client through replaced voters, volumes, and a restore
test_watch.py                   watches during failovers
test_decisions_beside_kafka.py  decisions, compared with Apache Kafka's controller
test_placement_beside_kafka.py  the placement of replicas, compared with Apache Kafka's
config_writer.py                makes the metadata log long
"""
