# A three-node cluster for development, without authentication. Build or load the image first: see docs/install.md.
name: headwater

x-node: &node
  image: headwater:0.3.0
  pull_policy: never
  environment:
    HEADWATER_LISTEN: 0.0.0.0:4222
    HEADWATER_HTTP: 0.0.0.0:8222
    HEADWATER_CLUSTER_LISTEN: 0.0.0.0:6222
    HEADWATER_PEERS: n1=n1:6222,n2=n2:6222,n3=n3:6222
    HEADWATER_STORE_DIR: /data
  # Healthy when every replica of the cluster has recovered.
  healthcheck:
    test: [CMD, headwater, recovery, --check, "--url=http://127.0.0.1:8222"]
    interval: 5s
    start_period: 1m
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  # A node transfers leadership and flushes before it exits.
  stop_grace_period: 1m

# Each node advertises its published port, so that clients on the host can fail over.
services:
  n1:
    <<: *node
    command: node --name n1 --client-advertise 127.0.0.1:4222
    ports: ["127.0.0.1:4222:4222", "127.0.0.1:8222:8222"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    command: node --name n2 --client-advertise 127.0.0.1:4223
    ports: ["127.0.0.1:4223:4222", "127.0.0.1:8223:8222"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    command: node --name n3 --client-advertise 127.0.0.1:4224
    ports: ["127.0.0.1:4224:4222", "127.0.0.1:8224:8222"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
