"""The controller's gRPC services. QuorumService is in `controller/quorum/wire`.

    call ──▶ call_authorizer ──▶ service ──▶ validation ──▶ requests ──▶ ActiveController, image

    admin_service       changes by operators and by clients of brokers
    controller_service  requests of brokers: registration, sessions, AlterPartition, producer ids
    liveness_service    the stream on whose connection a broker is pinged
    metadata_service    queries: topics, brokers, ACLs …; with `backup` and `listings`
    partition_watch     streams partitions and their changes
    watch_position      how far such a stream has got, and its token
    watch               streams the records of the log

    grpc_server         serves the services on a port
    connection_count    counts the connections to that port, and warns before the limit
    standard_services   health checks and reflection
    interceptor         runs before every call: authorization, invalid requests
    call_authorizer     authenticates callers, and checks ACLs
    own_identity        the identity of the cluster; refuses calls that name another one
    startup_acls        the ACLs until the controller has caught up for the first time
    voter_rights        refuses ACLs that would lock the quorum out
    validation          checks requests against limits
    requests            converts requests to domain types
    responses           converts metadata to responses
    partition_counts    counts the partitions by state
    error_responder     ends failed calls with a status
    freshness           waits until the image is as new as a query demands
    pages               page tokens, with which all pages of a list show one state
    past_images         the metadata at an earlier offset
    readiness           reports which services are ready (grpc.health.v1)
    gauges              metrics

A failed call returns a google.rpc.Status (`klamm/common/rpc/status.py`). Errors that concern only
one item of a request, such as a topic, are Kafka error codes in that item's result.
"""
