# Three nodes of `kv` in any namespace. docs/deploy.md explains how to create the image, the config map `kv` and the
# secrets `kv-cluster` and `kv-tokens`.
#
# A shared secret protects the connections between the nodes. HTTP is not encrypted, so whoever can read the traffic of
# a client sees its token and its data.

# Gives each pod a name that outlasts its IP address, such as kv-0.kv-peers.
apiVersion: v1
kind: Service
metadata:
  name: kv-peers
spec:
  clusterIP: None
  # A pod is ready only when it knows a leader, so the pods must find each other before that.
  publishNotReadyAddresses: true
  selector: { app: kv }
  ports:
    - { name: raft, port: 7001, targetPort: raft }
---
# For clients inside Kubernetes, at http://kv:8001. Every ready node takes every request.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector: { app: kv }
  ports:
    - { name: http, port: 8001, targetPort: http }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-peers
  # One pod for each address in --cluster-start. Before you change this, read docs/deploy.md.
  replicas: 3
  # By default, the second pod starts when the first is ready, which needs the second. Updates still replace one pod at
  # a time, and wait until it is ready. But they do not wait for other pods, so begin one only while all are ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: kv }
  template:
    metadata:
      labels: { app: kv }
    spec:
      # On SIGTERM, a leader transfers its leadership, and running requests end. The node stays a member, so do not add
      # a preStop hook that leaves the cluster.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets this user write to the volume and read the secrets.
        fsGroup: 10001
        # Otherwise, each start makes the private files of the node accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Two pods on one machine fail together, and are the majority. With fewer than three machines, pods share them.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # With three machines or more, enable the next line. Otherwise, if only two are left while one is drained, its
          # pod moves to one of them and stays there. With the line, that pod waits for a third machine.
          # minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: { app: kv }
      containers:
        - name: kv
          # Replace this with your image of deploy/Containerfile. A name without a host would be fetched from a public
          # registry, where it is not yours.
          image: registry.example/kv:1
          command: [kv]
          args:
            # The same command creates the cluster, restarts a node, and replaces a node that has lost its volume.
            - --cluster-start=kv-0.kv-peers:7001,kv-1.kv-peers:7001,kv-2.kv-peers:7001
            - --at=$(POD_NAME).kv-peers:7001
            # The pod's own name may not resolve yet when it starts.
            - --listen=0.0.0.0:7001
            - --cluster-secret-file=/etc/raft/cluster.secret
            # A subfolder, because the root of the volume belongs to another user and cannot be made private.
            - --data=/data/node
            - --http=0.0.0.0:8001
            # All routes but the health checks need a token. With tokens, every name in the header `Host` is accepted,
            # so the service and a proxy need no --http-host.
            - --http-tokens=/etc/kv/tokens
            # No TLS for clients: see the network policy below.
            - --http-insecure
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            # Keeps a new node from joining another cluster.
            - name: RAFT_CLUSTER_NAME
              valueFrom:
                configMapKeyRef: { name: kv, key: RAFT_CLUSTER_NAME }
          ports:
            - { name: raft, containerPort: 7001 }
            - { name: http, containerPort: 8001 }
          # The service needs a moment to stop sending new clients to a pod that ends.
          lifecycle:
            preStop:
              exec: { command: [sleep, "5"] }
          # Succeeds without a leader and during a long start, where a restart would not help. So no startup probe is
          # needed. It fails while the node is stuck, and a stall of the disk may last a minute.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Succeeds when the node has caught up, so an update does not stop the next pod too early. An election is
          # shorter than three periods, and does not take the pods out of the service.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # No limit for the processor: a throttled leader misses heartbeats. docs/deploy.md says how much memory a
          # node needs.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tokens, mountPath: /etc/kv, readOnly: true }
            - { name: cluster, mountPath: /etc/raft, readOnly: true }
      volumes:
        # The pods do not start until this secret exists, with the key `tokens`. A change needs no restart, but
        # Kubernetes can take a minute or two to deliver it. With `subPath`, a change would never arrive.
        - name: tokens
          secret:
            secretName: kv-tokens
            defaultMode: 288 # 0440
        # The same holds for this secret, with the key `cluster.secret`.
        - name: cluster
          secret:
            secretName: kv-cluster
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # Two snapshots and the log: see "Sizing" in docs/deploy.md.
          requests: { storage: 4Gi }
---
# Draining machines takes down one pod at a time, so a majority remains.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: kv }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kv
spec:
  podSelector:
    matchLabels: { app: kv }
  policyTypes: [Ingress]
  ingress:
    # The nodes refuse other pods, but those could still use their sockets and CPU time.
    - from:
        - podSelector:
            matchLabels: { app: kv }
      ports:
        - { port: 7001 }
    # Clients in the same namespace. Add a namespaceSelector for others, such as Prometheus. Probes are always allowed.
    - from:
        - podSelector: {}
      ports:
        - { port: 8001 }
