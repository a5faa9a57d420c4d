"""Operations on a local cluster, such as killing a node, and a timeline of those performed.

    the fixture, the sweep ──▶ socket ──▶ host ──▶ operations ──▶ Harness ──▶ LocalCluster
    klamm kill ──▶ socket ──▶ supervisor ─────────────┤
    the HTTP API ─────────────────────────────────────┘

An operation is a coroutine function whose first argument is the `Harness` of a cluster. It runs in
the cluster's event loop. `klamm_tools.testing` turns operations into methods, so their docstrings
are written for users: they become docs/reference/testing.md.

    harness         holds the operations' shared state, and runs them for other event loops
    nodes           kill, stop, start, pause and resume nodes
    faults          faults of requests and of the network; advancing time
    cuts            network partitions
    applications    run the code under test as a process
    topics          create and delete topics
    records         read the records of a topic
    groups          consumer groups and share groups
    status          leaders and replicas; waiting for a condition
    majority        checks whether enough controllers are available to elect a leader
    history         adds the nodes' names and events to the history in the metadata log
    timeline        what was done to the cluster, and how the cluster reacted
    reset           returns the cluster to its initial state
    fixture_scopes  what the pytest fixtures do before and after each test

    host         the process in which the clusters of tests run, and calls to it
    supervisor   the process of `klamm up`, which executes commands such as `klamm kill`
    log_rotation limits the size of the nodes' logs, for the supervisor
    lifecycle    starts and stops a supervisor, and sends commands to it
    processes    the layer below all these: ports, directories, and the nodes' processes

`harness`, `nodes`, `supervisor` and `lifecycle` do not import gRPC when they are loaded: `klamm up`
forks after importing them, and has to start quickly.
"""
