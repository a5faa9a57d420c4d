"""What unmodified Kafka clients see of a cluster.

test_clients.py              common clients with their default settings
test_older_clients.py        older releases, compared with what they do on Apache Kafka
test_java.py                 Kafka's Java clients, and Kafka Streams
test_groups.py               consumer groups, while their coordinators are killed
test_share_groups.py         share groups, and their dead letter queue
test_share_rights.py         the same, with brokers that are not super users
test_transactions.py         exactly once, while nodes and applications are killed
test_compacted.py            topics of which compaction has left few records
test_read_from_followers.py  consumers that read in their own rack
test_quotas.py               clients that are throttled
test_security.py             each authentication mechanism
test_secure_cluster.py       `klamm up --secure`, also while nodes are killed
test_bad_input.py            invalid bytes and requests on a broker's port
test_extreme_settings.py     the smallest and the largest value of each key
"""
