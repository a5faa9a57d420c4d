# docs/how-to/run-on-kubernetes.md shows how to use these.

image:
  repository: klamm
  tag: latest
  pullPolicy: IfNotPresent
  # Names of Secrets with the credentials of a registry.
  pullSecrets: []

# 1, 3 or 5. An upgrade cannot change it.
controllers: 3
# Drain a broker before you lower this number.
brokers: 3
# Whether the first brokers run in the controllers' pods. An upgrade cannot change it.
combined: false

# Of each pod.
resources:
  requests: {cpu: 100m, memory: 128Mi}

# The volume of each node, which `helm uninstall` deletes. An upgrade cannot change it.
storage:
  size: 1Gi
  # Empty for the cluster's default.
  className: ""

# Keys of docs/reference/configuration.md, for all nodes, such as `num.partitions: 6`. Unless it is set
# here, topics have three replicas, two of which must be in sync; fewer if there are fewer brokers.
settings: {}

# Clients outside of Kubernetes reach the broker with the id N at localhost:(localPortBase + N),
# through `kubectl port-forward`.
localPortBase: 29000

# Whether to run a web page that shows the cluster.
console: false
