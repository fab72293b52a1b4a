# Three nodes of `kv` on one machine, to try them out: they survive the loss of a container, but not of the machine.
# docs/deploy.md explains how to create the folder bin, the file .env and the files in secrets/server.
#
# A shared secret protects the connections between the nodes. HTTP is not encrypted, so its ports are published only on
# loopback.

# The whole folder is mounted, because editors replace a file when they save it. If only the file were mounted, a
# container would keep seeing the old file, including revoked tokens and a replaced secret.
x-secrets: &secrets ./secrets/server:/run/secrets:ro

x-node: &node
  build:
    context: .
    dockerfile: Containerfile
  command:
    # The same command creates the cluster, restarts a node, and replaces a node that has lost its volume. Each node
    # finds its own address in RAFT_AT.
    - --cluster-start=kv-1:7001,kv-2:7001,kv-3:7001
    - --cluster-name=${RAFT_CLUSTER_NAME:?choose a name for this cluster in deploy/.env}
    - --listen=0.0.0.0:7001
    - --cluster-secret-file=/run/secrets/cluster.secret
    - --data=/data/node
    - --http=0.0.0.0:8001
    # All routes but the health checks need a token.
    - --http-tokens=/run/secrets/tokens
    - --http-insecure
  # Also after a restart of the machine. Compose cannot exclude the exit codes 2 and 3, but waits longer each time.
  restart: unless-stopped
  # On SIGTERM, a leader transfers its leadership, and running requests end. The node stays a member.
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# No `depends_on`: the nodes start in any order, and wait for each other.
services:
  kv-1:
    <<: *node
    environment: { RAFT_AT: "kv-1:7001" }
    # Without 127.0.0.1, Docker would open the port to other hosts, in spite of most firewalls.
    ports: ["127.0.0.1:8001:8001"]
    volumes: ["data-1:/data", *secrets]
  kv-2:
    <<: *node
    environment: { RAFT_AT: "kv-2:7001" }
    ports: ["127.0.0.1:8002:8001"]
    volumes: ["data-2:/data", *secrets]
  kv-3:
    <<: *node
    environment: { RAFT_AT: "kv-3:7001" }
    ports: ["127.0.0.1:8003:8001"]
    volumes: ["data-3:/data", *secrets]

volumes:
  data-1:
  data-2:
  data-3:
