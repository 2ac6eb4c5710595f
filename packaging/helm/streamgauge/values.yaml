image:
  # Required: the repository to which you have pushed the image.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of brokers. Before you lower it, reassign the partitions of the last brokers.
replicas: 3
# The number of brokers that found the cluster and vote on its metadata. It can never change.
founders: 3

# The broker of a deleted pod keeps running until all other brokers are ready, so that an update
# cannot stop a majority. It is killed after this time, a week. It gives up after 30 s if no broker
# is ready, if all running pods are being deleted, or if it is unready and the majority is ready.
# The pod's log names the brokers that it waits for, and the command that stops it anyway. If the
# update is what repairs an unready pod, delete that pod. If a broker hangs, use `delete --force`.
gracePeriodSeconds: 604800
# Pods of a chart without gracePeriodSeconds do not wait, so their upgrade is refused while only
# some of them are ready. This setting allows it.
skipUpgradeCheck: false

# Broker settings, flat or nested. A nested one, as from `--set config.num.partitions=3`, overrides
# a flat one. The chart sets node.id, log.dirs, listeners, advertised.listeners and the peer
# addresses itself, and adds its names to http.allowed.hosts.
# With three or more founders, topics default to three replicas and min.insync.replicas=2.
config:
  listener.security.protocol.map: CLIENT:PLAINTEXT
  http.listeners: 0.0.0.0:9644

# An existing Secret with certificates or passwords, to mount at /etc/streamgauge/secrets.
secretName: ""
# Further environment variables, in the format of a container's `env`.
env: []

# The brokers need no rights in Kubernetes. An account of their own can give them a role for the
# remote store, such as by the annotation eks.amazonaws.com/role-arn.
serviceAccount:
  create: false
  # Defaults to the name of the StatefulSet. Without `create`, it names an existing account.
  name: ""
  annotations: {}

# Each broker has a volume claim. A broker that loses it copies its replicas from the others.
storage:
  # docs/operations/containers.md has the steps that raise it.
  size: 10Gi
  # Defaults to the cluster's default storage class.
  className: ""

networkPolicy:
  # Brokers trust each other, so the policy closes their port to all other pods. If your network
  # plugin does not enforce policies, set streamgauge.peer.certs.dir.
  enabled: true
  # Who can reach the Kafka and HTTP ports: by default, the pods of the same namespace.
  clients:
    - podSelector: {}

clusterDomain: cluster.local
# The broker sizes its budgets by the memory limit. That defaults to the memory request, or to 1Gi,
# and the request defaults to the limit.
resources:
  requests: { cpu: 250m }
podAnnotations: {}
nodeSelector: {}
tolerations: []
# By default, brokers prefer different nodes.
affinity: {}
