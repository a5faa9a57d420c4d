"""The broker's communication with the controllers: registration, heartbeats, metadata, ISR changes.

    session                registers, sends heartbeats, and requests unfencing and shutdown
    lease                  decides from heartbeat responses when a leader may acknowledge writes
    check_ins              tells every controller what is applied, and asks for its time
    metadata_subscription  fetches the metadata log ──▶ MetadataLoader ──▶ publishers
    snapshots              downloads a metadata snapshot
    publications           applies metadata changes in order, splitting large ones into steps
    directory_guard        stops the broker if the controllers do not recognize its directory
    dynamic_config         applies config changes while the broker runs
    isr                    proposes ISR changes
    first_sync             delays readiness after a start until the broker has rejoined its ISRs
    losses                 reports replicas that have lost records
    producer_ids           allocates blocks of producer ids in advance
    initial_topics         creates the topics listed in `klamm.create.topics`

While no controller can be reached, these tasks retry, and clients are served from the last image.
"""
