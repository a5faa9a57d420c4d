"""The Kafka APIs of a broker: one file for each API, or for a few that belong together.

    listener ──▶ Api ──▶ handle(services, context, request) ──▶ response, now or later
                             │                    │
         metadata image ◀────┼──────▶ replicas    └──▶ the active controller, for changes

Each file ends with the declarations of its APIs: `Api`, in `declaration`. `served` collects them.

A handler returns its response if it does not have to wait, which saves a task, and an awaitable
otherwise. `BrokerServices` gives it access to this broker, and `RequestContext` describes the
client; both are in `context`. Changes of metadata are sent to the active controller. The broker
responds when its own image includes the change, so that clients can read what they have written.

These files declare no API, and support the handlers:

    authorization    checks the ACLs that an API's declaration requires
    changes          sends changes of metadata to the active controller
    error_responses  builds the response to a request that fails as a whole
    auto_create      creates topics that clients request in Metadata
    metadata_rows    builds the parts of Metadata responses
    config_entries   describes configs and their synonyms; loggers: log levels as configs
    leaders          names the current leader in NOT_LEADER_OR_FOLLOWER responses
    opening          decodes the produced batches whose records have to be validated
    under_way        refuses Produce requests that were in flight when a fault refused another
"""
