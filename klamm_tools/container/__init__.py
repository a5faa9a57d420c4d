"""The Docker image's entry point, which deploy/entrypoint.sh runs with `python -m`.

The image can replace the Apache, Confluent, Bitnami and wurstmeister Kafka images, as well as
ZooKeeper images (docs/decisions/040-controllers-in-zookeepers-place.md).

These modules do no I/O:

    plan              decides what to run, from the command line and environment variables
    configuration     the settings being translated, and the interface to the container
    listeners         derives listeners the way other images do
    credentials       translates other images' variables for TLS stores, JAAS files and users
    ensemble          derives the controllers from ZooKeeper's variables and files
    membership        the messages that brokers exchange with a ZooKeeper stand-in

These modules use processes, files and sockets:

    __main__          chooses the program to run, and reports errors
    machine           inspects the real container
    own_password      keeps a random password for a single broker
    volumes           rejects volumes with an incompatible data format
    nodes             runs a plan
    zookeeper_server  listens on ZooKeeper's port, and runs a controller in ZooKeeper's place
    own_controller    makes gRPC calls to that controller
    zookeeper_client  sends requests to ZooKeeper's port
    checks            `cub` and `zkServer.sh status`, which health checks call
    secured           the entry point of deploy/secure.yml, which creates the credentials
    upgrade_gate      tells deploy/upgrade.sh when the cluster can spare a node
"""
