"""Clusters of local processes, which `local_cluster` operates for `klamm up` and for tests.

    LocalCluster ── NodeProcess (controller-1 … broker-1 …)      forks of a common process
        │                └── DIR/broker-1/{server.properties,data}   DIR/logs/broker-1.log
        └── ClusterFile: DIR/cluster.json, which has the nodes' addresses and process ids

    cluster         `LocalCluster`: starts and stops the nodes
    node_process    the process of one node
    health          asks a node whether it is ready
    fork_server     starts nodes quickly, each as a `forked_process`
    environment     chooses which environment variables the nodes inherit
    layout          the nodes' names, ports and directories
    ports           chooses free ports
    cluster_file    reads and writes cluster.json
    state           remembers the directories of started clusters, so that commands find them
    credentials     the certificates of a cluster with TLS, signed by its `certificate_authority`
    network         simulates network partitions
    relay           the proxy in front of the controllers
    application     the process of the code under test
    fault_service   counts the requests that each fault affects
    time_limit      a timeout with a custom error message

Brokers ask the fault service before a fault takes effect, so its counts cover the whole cluster,
and survive a broker's restart.
"""
