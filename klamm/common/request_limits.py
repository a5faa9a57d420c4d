"""Limits for requests that change metadata.

A broker checks these limits before it forwards a client's request. The controllers check them
again, because tools can call the controllers directly.
"""

TIMEOUT_MS_MAX = 600_000

TOPICS_MAX = 1_000

RESOURCES_MAX = 1_000
"""Resources whose configs, or entities whose quotas, one request changes."""

TOTAL_CONFIGS_MAX = 20_000
"""Configs that one request sets or deletes, in all its resources together."""

ACLS_MAX = 1_000
"""ACLs that one request adds, filters by which it deletes ACLs, or credentials that it changes."""

PARTITIONS_MAX = 10_000
"""Partitions that one request creates, or that it names."""

REPLICAS_MAX = 100
"""Replicas of one partition, even while it is being reassigned. The leader of a partition with more
could not report its ISR."""

TOTAL_REPLICAS_MAX = 100_000
"""Replicas that one request creates, assigns to partitions, or lists as stored on a broker."""

INCARNATIONS_MAX = 100
"""Incarnations that a broker remembers, of starts that have failed while they registered."""

CALLER_CHARACTERS_MAX = 1_024
"""The length of a principal, a user name, a request id, or a string in an ACL."""

SECRET_BYTES_MAX = 1_024
"""The size of the salt, and of each key, of a SCRAM credential."""

CLIENT_RESOURCES_MAX = 20_000
"""Topics, resources, ACLs or quota entities in one request from a Kafka client. Its broker divides
them among several calls to the controller."""
