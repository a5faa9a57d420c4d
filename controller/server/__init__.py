"""The controller's gRPC services. QuorumService is in `controller/quorum/wire`.

    call ──▶ call_authorizer ──▶ service ──▶ validation ──▶ requests ──▶ ActiveController, image

    admin_service       metadata changes from operators, or forwarded by brokers
    controller_service  broker requests: registration, sessions, AlterPartition, producer ids
    liveness_service    keeps open the connection on which a broker is pinged
    metadata_service    queries: topics, brokers, ACLs …; with `backup` and `listings`
    partition_watch     streams partitions and their changes
    watch_position      a partition watch's position and resume token
    watch               streams the records of the log

    grpc_server         serves the services on a port
    connection_count    counts the connections to that port, and warns before the limit
    standard_services   health checks and reflection
    interceptor         runs before every call: authorization, invalid requests
    call_authorizer     authenticates callers, and checks ACLs
    own_identity        reports the cluster's identity, and rejects calls for other clusters
    current_acls        keeps ACLs that are out of date from deciding a call
    startup_acls        the ACLs to use until the controller first catches up
    voter_rights        rejects ACLs that would lock the quorum out
    ignored_acls        remembers which brokers have no authorizer
    validation          checks requests against limits
    requests            converts requests to domain types
    responses           converts metadata to responses
    partition_counts    counts the partitions by state
    error_responder     ends failed calls with a status
    freshness           waits until the image is as up to date as a query requires
    pages               page tokens, which keep all the pages of a list consistent
    past_images         the metadata at an earlier offset
    readiness           reports which services are ready (grpc.health.v1)
    gauges              metrics

A failed call returns a google.rpc.Status (`klamm/rpc/status.py`). Errors that concern only
one item of a request, such as a topic, are Kafka error codes in that item's result.
"""
