"""Keys that controllers and brokers share."""

from klamm.config.keys import KeyFactory, KeyTable, Scope, table

_node = KeyFactory(Scope.NODE)

NODE_KEYS: KeyTable = table(
    _node.members(
        "process.roles",
        None,
        "The roles that `kafka-server-start` runs, each in its own process.",
        allowed=("broker", "controller"),
    ),
    _node.integer(
        "node.id",
        None,
        "This node's id. It must be unique in the cluster. Required.",
    ),
    _node.text(
        "cluster.id",
        None,
        "The cluster id: 1 to 64 characters from [A-Za-z0-9_-], the same on all nodes. Required. "
        "Can also be set with the CLUSTER_ID environment variable.",
    ),
    _node.members(
        "listeners",
        None,
        "The addresses to listen on, as NAME://HOST:PORT,… An empty host means all interfaces, "
        "and port 0 picks a free port. Defaults to PLAINTEXT://:9092 for a broker and "
        "CONTROLLER://:9093 for a controller, or to loopback if all controllers are there and "
        "advertised.listeners is not set.",
    ),
    _node.members(
        "advertised.listeners",
        None,
        "The address advertised to clients and other nodes for each listener. Defaults to the "
        "addresses in listeners, with this machine's host name in place of an empty host.",
    ),
    _node.members(
        "listener.security.protocol.map",
        "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "The security protocol of each listener name. Controllers support PLAINTEXT and SSL.",
    ),
    _node.members(
        "controller.listener.names",
        "CONTROLLER",
        "The names of the controller listeners. gRPC uses the first one.",
    ),
    _node.members(
        "controller.quorum.voters",
        None,
        "The voters, as ID@HOST:PORT,…; the same for all controllers.",
    ),
    _node.members(
        "controller.quorum.bootstrap.servers",
        None,
        "Addresses of some controllers, as HOST:PORT,… Brokers can use this key instead of "
        "controller.quorum.voters.",
    ),
    _node.integer(
        "controller.quorum.request.timeout.ms",
        2_000,
        "The timeout of a request to a controller.",
        low=1,
    ),
    _node.integer(
        "controller.quorum.retry.backoff.ms",
        20,
        "The backoff before the first retry of a failed request to a controller. It grows with "
        "each retry, and is randomised.",
    ),
    _node.integer(
        "controller.quorum.retry.backoff.max.ms",
        100,
        "The maximum backoff between retries of a request to a controller. Kafka's default is "
        "1,000. With a shorter backoff, Klamm finds a restarted node sooner.",
    ),
    _node.members(
        "log.dirs",
        None,
        "The data directories. Klamm uses only the first one. Defaults to log.dir.",
    ),
    _node.text("log.dir", "/tmp/klamm-logs", "The data directory if log.dirs is unset."),  # noqa: S108
    _node.text(
        "metadata.log.dir",
        None,
        "The directory of the metadata log. Defaults to the first entry in log.dirs.",
    ),
    _node.text(
        "klamm.http.host",
        "127.0.0.1",
        "The address for /metrics, /livez and /readyz. An empty value means all interfaces.",
    ),
    _node.integer(
        "klamm.http.port",
        0,
        "The port for /metrics, /livez and /readyz. 0 picks a free port, which is logged.",
        high=65_535,
    ),
    _node.flag(
        "klamm.http.tls",
        False,
        "Whether /metrics, /livez and /readyz use TLS, with this node's ssl.* keys. Override the "
        "keys for this port with the listener name http, as in "
        "listener.name.http.ssl.client.auth=none.",
    ),
    _node.flag(
        "klamm.fast.failover.enable",
        True,
        "Whether a node that is killed, frozen or cut off is replaced within about a second, and "
        "a partition leader that no follower reaches resigns after about ten seconds. If "
        "false on all nodes, only Apache Kafka's timeouts apply: broker.session.timeout.ms and "
        "controller.quorum.fetch.timeout.ms.",
    ),
    _node.text(
        "klamm.log.format",
        "text",
        "The format of log lines: text as in Kafka, or JSON objects.",
        allowed=("text", "json"),
    ),
    _node.text(
        "klamm.log.level",
        "INFO",
        "The lowest level that is logged.",
        allowed=("DEBUG", "INFO", "WARNING", "ERROR"),
    ),
    _node.text(
        "klamm.profile",
        "kafka",
        "Selects the default timeouts and intervals: kafka for Kafka's values, fast for short "
        "values suited to tests on one machine.",
        allowed=("kafka", "fast"),
    ),
)
