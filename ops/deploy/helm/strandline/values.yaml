# The manual's page operate/kubernetes explains the tasks that these values are for.

image:
  # From the Dockerfile, in a registry that the cluster can pull from.
  repository: strandline
  tag: latest
  # With the default for `latest`, an image that was loaded into the machines would not be used.
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

# Number of nodes. An upgrade to a lower number first moves the replicas off the last nodes and removes them.
replicas: 3
# Lets nodes without data join the existing cluster, and never form a new one. Helm turns this on when `replicas` changes
# from or to 1 or 2. Set it yourself for that if you deploy the output of `helm template`.
joinOnly: false

# Keys of the manual's page reference/configuration, such as `log.retention.ms: 30d`. Put numbers of 16 or more digits in quotes.
config: {}

# The volume of each node. Kubernetes does not let an upgrade change these.
storage:
  size: 100Gi
  # Empty for the default class.
  className: ""

resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

tls:
  # Secret with tls.crt, tls.key and ca.crt. It turns on TLS for all listeners, and between the nodes.
  secretName: ""

authentication:
  # Requires a login on all listeners, and enforces ACLs. The first user is `admin`.
  enabled: false
  # Secret with the password of `admin` under the key `password`. Without it, the chart generates one.
  secretName: ""

# Access from outside of Kubernetes, through one service for each node.
external:
  # none, NodePort or LoadBalancer.
  type: none
  protocols: [kafka, grpc, http]
  # The host that clients are told for a node is its entry in `addresses`, or POD.DOMAIN. Without both, it is the IP address of
  # the pod's machine for NodePort, and the address of the load balancer for LoadBalancer, which needs `kubectlImage`.
  addresses: []
  # With a domain, load balancers are annotated for ExternalDNS.
  domain: ""
  # Ports of the load balancers and the pods.
  ports: { kafka: 9094, grpc: 7074, http: 8084 }
  # Ports of the first node for NodePort. The other nodes use the next ports.
  firstNodePorts: { kafka: 30100, grpc: 30200, http: 30300 }
  # Secret with tls.crt and tls.key for external clients. Without it, `tls.secretName` applies to them too.
  # It also works in a cluster that uses no TLS internally.
  tlsSecretName: ""
  # Allows external access without `authentication.enabled`.
  allowAnonymous: false
  # Annotations of every external service, and further ones for each node in order.
  annotations: {}
  annotationsPerNode: []
  # Networks that a load balancer admits; empty for all.
  sourceRanges: []
  # Local keeps the client's IP address. With NodePort, only the machine of the pod answers then.
  trafficPolicy: Cluster

racks:
  # Label of the machines whose value becomes `broker.rack`; empty for no racks. Kubernetes 1.35 and later give pods their zone
  # and region. Other labels and earlier versions need `kubectlImage`.
  label: topology.kubernetes.io/zone
  # Refuses to start a node without a rack, and makes the even spread of pods over racks mandatory.
  required: false

# An image with `sh` and `kubectl`. An init container then asks the API server for the rack, and for the address of the load
# balancer. The chart adds the permissions to read machines (nodes) and services. Strandline's container gets no token.
kubectlImage: ""

restart:
  # Time for which a stopping pod waits until `strandline cluster can-stop` agrees; 0 does not ask.
  maxWaitSeconds: 600
  # Time that a node has for its shutdown after that.
  shutdownSeconds: 25
  # Allows an upgrade while a pod is not ready. Kubernetes may then stop a second pod, and the cluster may lose its majority.
  allowNotReady: false

# A job runs `strandline apply` after each installation and upgrade.
apply:
  # The text of the file, in TOML or YAML: `--set-file apply.file=shop.yaml`. Empty for no job.
  file: ""
  # The texts of the schemas that it names, by their relative paths. A dot in a key needs a backslash:
  # `--set-file 'apply.files.schemas/order\.avsc=schemas/order.avsc'`.
  files: {}
  # Secret whose keys become the variables that `password_env` names.
  secretName: ""
  # The flags --prune and --yes. The job deletes objects only with the first, and records only with the second.
  prune: false
  deleteRecords: false

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# Needs the Prometheus Operator. Targets get the job name of the alerts, and the label strandline_cluster=NAMESPACE/NAME.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # Secret with `username` and `password` of a user who may describe the cluster. Required with authentication.
  secretName: ""

# The user of the image. A new volume belongs to root; `fsGroup` lets this user write to it.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# These two replace the chart's rules, which prefer one pod for each machine and an even spread over racks.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

# For a cloud's workload identity, with `remote.log.credentials: instance` in `config`. This has not been run in a cloud.
# On AWS:
#   serviceAccountAnnotations: { eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/strandline" }
# Azure gives a token only to pods with a label, and the nodes need the name of the storage account:
#   serviceAccountAnnotations: { azure.workload.identity/client-id: CLIENT_ID }
#   podLabels: { azure.workload.identity/use: "true" }
#   extraEnv: [{ name: AZURE_STORAGE_ACCOUNT_NAME, value: ACCOUNT }]
serviceAccountAnnotations: {}
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Name of the StatefulSet and the bootstrap service. By default the release's name, with `-strandline` if it lacks that word.
fullnameOverride: ""
clusterDomain: cluster.local
# "[::]" where pods have IPv6 addresses.
listenAddress: 0.0.0.0
