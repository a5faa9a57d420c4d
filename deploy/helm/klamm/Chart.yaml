apiVersion: v2
name: klamm
description: A Kafka cluster for tests, with a quorum of controllers. Not for production.
version: 0.1.0
appVersion: 0.1.0
# For StatefulSets whose first pod is not number 0, and whose volumes can be deleted with them.
kubeVersion: ">=1.27.0-0"
