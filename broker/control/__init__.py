"""The broker's communication with the controllers: registration, heartbeats, metadata, ISR changes.

    session         registers, sends heartbeats on a stream to the active controller, and requests
      │             unfencing and controlled shutdown
    lease           decides what a leader may acknowledge, from the responses to heartbeats
    metadata_subscription  follows the active controller's log ──▶ MetadataLoader ──▶ publishers
      │             snapshots: downloads a snapshot of the metadata
    publications    applies changes of the metadata in order, and large ones in turns
    directory_guard  stops the broker if the controllers know nothing of its directory
    dynamic_config  applies configs that were changed while the broker runs
    isr             proposes changes of ISRs
    first_sync      keeps a broker that has started unready until it is in its ISRs
    losses          reports replicas that have lost records
    producer_ids    allocates blocks of producer ids in advance
    initial_topics  creates the topics of `klamm.create.topics`

While no controller can be reached, these tasks retry, and clients are served from the last image.
"""
