"""Clusters of local processes, which `klamm.harness` operates for `klamm up` and for tests.

    LocalCluster ── NodeProcess (controller-1 … broker-1 …)      forks of a common process
        │                └── DIR/broker-1/{server.properties,data}   DIR/logs/broker-1.log
        └── ClusterFile: DIR/cluster.json, which has the nodes' addresses and process ids

`layout` has the nodes' names, ports and directories, `ports` chooses free ports, and `credentials`
creates the certificates of a cluster with TLS, signed by its `certificate_authority`. `fork_server`
starts nodes quickly, each as a `forked_process`. Brokers ask the `fault_service` before a fault
takes effect, so its counts are those of the whole cluster, and outlive a broker's restart.
"""
