# Three nodes on Kubernetes. Add nodes with `kubectl scale`. Before you lower their number, run `strandline cluster remove-node`.
#
# If you adapt this file, keep podManagementPolicy, publishNotReadyAddresses, sessionAffinity, fsGroup, the startup and liveness
# probes, the termination grace period and the disruption budget. The comments below give the reasons.
#
# Apply a change only while all pods are ready: `kubectl rollout status statefulset/strandline` must succeed first. Kubernetes replaces
# the last pod even if another one is down, and ignores the disruption budget for that. The cluster would lose its majority.
apiVersion: v1
kind: Service
metadata:
  name: strandline-nodes
spec:
  clusterIP: None
  # Nodes use these names to find each other, and none is ready before a majority has done so.
  publishNotReadyAddresses: true
  selector: { app: strandline }
  ports:
    - { name: peer, port: 7170 }
    - { name: grpc, port: 7070 }
    - { name: kafka, port: 9092 }
    - { name: http, port: 8080 }
---
# Bootstrap address for clients, which then learn the addresses of all nodes.
apiVersion: v1
kind: Service
metadata:
  name: strandline
spec:
  selector: { app: strandline }
  # Logins of the dashboard and consumers over HTTP exist only on the node that they began with.
  sessionAffinity: ClientIP
  ports:
    - { name: grpc, port: 7070 }
    - { name: kafka, port: 9092 }
    - { name: http, port: 8080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: strandline
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: strandline }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: strandline
spec:
  serviceName: strandline-nodes
  replicas: 3
  # With the default, OrderedReady, the second node would start only after the first is ready, but the first
  # becomes ready only together with the second. If you cannot change the policy of an existing StatefulSet, remove the
  # startup probe, and point the readiness probe at /healthz. An upgrade then does not wait for replicas to catch up.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: strandline }
  template:
    metadata:
      labels: { app: strandline }
    spec:
      # Must be longer than shutdown.timeout.ms.
      terminationGracePeriodSeconds: 30
      # The user of the image. A new volume belongs to root; `fsGroup` lets this user write to it.
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: strandline }
      containers:
        - name: strandline
          # From the Dockerfile. With the default for `latest`, an image that was loaded into the nodes would not be used.
          image: strandline:latest
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          command: [sh, -c]
          args:
            - |
              node=$((${HOSTNAME##*-} + 1))
              host=$HOSTNAME.strandline-nodes.$NAMESPACE.svc.cluster.local
              # The first three nodes form the cluster, later ones join it. Both matter at a node's first start only.
              if [ $node -le 3 ]; then
                set -- --form-cluster 1=strandline-0.strandline-nodes:7170,2=strandline-1.strandline-nodes:7170,3=strandline-2.strandline-nodes:7170
              else
                set -- --join strandline-0.strandline-nodes:7170,strandline-1.strandline-nodes:7170,strandline-2.strandline-nodes:7170
              fi
              exec strandline serve "$@" \
                --node-id $node \
                --data-dir /var/lib/strandline \
                --listen-peer 0.0.0.0:7170 --advertise-peer $HOSTNAME.strandline-nodes:7170 \
                --listen-grpc 0.0.0.0:7070 --advertise-grpc $host:7070 \
                --listen-kafka 0.0.0.0:9092 --advertise-kafka $host:9092 \
                --listen-http 0.0.0.0:8080 --advertise-http $host:8080 \
                --shutdown-timeout-ms 25s
          ports:
            - { name: peer, containerPort: 7170 }
            - { name: grpc, containerPort: 7070 }
            - { name: kafka, containerPort: 9092 }
            - { name: http, containerPort: 8080 }
          # With `http` in tls.listeners, all probes need `scheme: HTTPS`. They need no credentials, and on a listener that
          # requires authentication no client certificate either.
          # An upgrade stops the next pod when this one is ready. Its replicas must have caught up by then.
          startupProbe:
            httpGet: { path: "/readyz?in_sync=true", port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            # One day; then Kubernetes would restart the pod.
            failureThreshold: 17280
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          # /healthz only checks the process. /readyz would restart healthy nodes while others are down.
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            - { name: data, mountPath: /var/lib/strandline }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Gi } }
