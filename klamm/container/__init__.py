"""What Klamm's image runs: `python -m klamm.container`, which deploy/entrypoint.sh starts.

The image takes the place of Apache's, Confluent's, Bitnami's and wurstmeister's images of Kafka,
and of the images of ZooKeeper (docs/decisions/040-controllers-in-zookeepers-place.md).

Pure:

    plan              decides what the container runs, from its command line and variables
    configuration     the settings that a plan is made of; what it needs to know of the container
    listeners         derives listeners as other images do
    credentials       TLS stores, JAAS files and users, from the variables of other images
    ensemble          the controllers, from ZooKeeper's variables and files
    membership        what brokers ask on ZooKeeper's port, and the response

With processes and sockets:

    __main__          chooses the program, and reports errors
    machine           looks at the real container
    volumes           refuses data of another format
    nodes             runs a plan
    zookeeper_server  answers on ZooKeeper's port, and runs the controller behind it
    own_controller    what it asks that controller
    zookeeper_client  asks on ZooKeeper's port
    checks            `cub` and `zkServer.sh status`, which health checks call
"""
