# docs/how-to/run-on-kubernetes.md shows how to use these.

image:
  repository: klamm
  tag: latest
  pullPolicy: IfNotPresent
  # Names of Secrets with the credentials of a registry.
  pullSecrets: []

# 1, 3 or 5. It cannot be changed while the volumes exist.
controllers: 3
# Drain a broker before you lower this number.
brokers: 3
# Whether the first brokers run in the controllers' pods. It cannot be changed while the volumes exist.
combined: false

# Of each pod. The nodes' requests are those of docs/how-to/size-a-cluster.md, and a test compares them.
resources:
  controller:
    requests: {cpu: 100m, memory: 144Mi}
  broker:
    requests: {cpu: 200m, memory: 176Mi}
  # With combined=true.
  node:
    requests: {cpu: 300m, memory: 272Mi}
  # The console, and `helm test`.
  tools:
    requests: {cpu: 50m, memory: 128Mi}

# The volume of each node.
storage:
  # An upgrade cannot change it. A segment of a partition takes a sixteenth of it, and at most 1 GiB.
  size: 1Gi
  # Empty for the cluster's default. An upgrade cannot change it.
  className: ""
  # Whether the volumes outlast their StatefulSets. With false, `helm uninstall` deletes them.
  keep: true

# Keys of docs/reference/configuration.md, for all nodes, such as `num.partitions: 6`; but none for ids,
# directories, listeners or security. Unless it is set here, topics have three replicas, two of which must
# be in sync; fewer if there are fewer brokers.
settings: {}

# Ids of nodes that do not start, such as [3]. Their pods wait with the volume mounted, for `kubectl exec`.
# A node that runs goes on until you delete its pod.
hold: []

# Helm refuses an upgrade that would restart a ready pod while another is down. To accept the outage, set this to
# the revision that the error names. It has no effect on later revisions.
forceRevision: 0

# For all pods, as in Kubernetes.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# Who may connect, besides the release's own pods. The lists have the form of `from` in a NetworkPolicy.
networkPolicy:
  enabled: true
  # To the brokers. The default is all pods of the namespace.
  clients: [{podSelector: {}}]
  # To the controllers' gRPC, and to the console.
  admins: []
  # To the metrics. The default is all namespaces.
  monitoring: [{namespaceSelector: {}}]

# Clients outside of Kubernetes reach the broker with the id N at localhost:(localPortBase + N),
# through `kubectl port-forward`.
localPortBase: 29000

# Whether to run a web page that shows the cluster.
console: false
