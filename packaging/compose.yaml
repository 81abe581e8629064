# A cluster of three members. Start it with `docker compose up`. Clients connect to the ports 12379,
# 22379 and 32379 of this machine. Each member takes its name and its URLs from its host name.
version: "3.4"

services:
  etcd1: &member
    image: etcdd:3.7.5-200
    command:
      - etcdd
      - --autopilot
      - --autopilot-founders=http://etcd1:2380,http://etcd2:2380,http://etcd3:2380
      - --initial-cluster-token=compose
      - --auto-compaction-retention=1h
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --listen-peer-urls=http://0.0.0.0:2380
    hostname: etcd1
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["etcd1:/var/lib/etcd"]
    restart: unless-stopped

  etcd2:
    <<: *member
    hostname: etcd2
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["etcd2:/var/lib/etcd"]

  etcd3:
    <<: *member
    hostname: etcd3
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["etcd3:/var/lib/etcd"]

volumes:
  etcd1:
  etcd2:
  etcd3:
