"""The broker's Kafka API handlers, with one file per API or group of related APIs.

    listener ──▶ Api ──▶ handle(services, context, request) ──▶ response, now or later
                             │                    │
         metadata image ◀────┼──────▶ replicas    └──▶ the active controller, for changes

Each file ends by declaring its APIs as `declaration.Api` objects, which `served` collects.

A handler returns its response directly if it does not need to wait, which avoids creating a task.
Otherwise it returns an awaitable. It receives a `BrokerServices` for access to this broker, and a
`RequestContext` that describes the client (both in `context`). Metadata changes are forwarded to
the active controller. The broker responds once its own image includes the change, so that clients
can read their own writes.

These modules support the handlers:

    authorization       enforces the ACLs that an API declares
    changes             forwards metadata changes to the active controller
    error_responses     builds the response to a request that fails as a whole
    group_confirmation  confirms that the coordinator still leads, for responses that need that
    auto_create         creates topics that clients request in Metadata
    metadata_entries    builds the entries of Metadata responses
    config_entries      describes configs and their synonyms
    loggers             exposes log levels as configs
    leaders             adds the current leader to NOT_LEADER_OR_FOLLOWER responses
    stale_leader        makes consumers leave a broker that may have been replaced
    batch_decoding      decodes the produced batches whose records must be validated
    in_flight           rejects Produce requests that were in flight when a fault rejected one
"""
