# PostgreSQL as the journal, and any number of members. docs/guide/postgres.md describes it.
#
#   (umask 077; openssl rand -hex 24 > packaging/journal-password)
#   docker compose --file packaging/compose-journal.yaml up --detach --scale member=3
#   docker compose --file packaging/compose-journal.yaml port --index=1 member 2379
#
# Only the database has a volume. It has no standby here, so the cluster cannot write while it is down.
version: "3.4"

services:
  postgres:
    image: postgres:15
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/journal-password
    secrets: [journal-password]
    volumes: ["postgres:/var/lib/postgresql/data"]
    restart: unless-stopped

  member:
    image: etcdd:3.7.5-200
    command:
      - etcd
      - --consensus=journal
      - --journal=postgres://postgres@postgres/postgres?sslmode=disable
      - --journal-cluster=compose
      - --journal-password-file=/run/secrets/journal-password
      - --auto-compaction-retention=1h
      - --corrupt-check-time=1h
      - --feature-gates=InitialCorruptCheck=true,CompactHashCheck=true
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      # A journal's member advertises its own address in place of 0.0.0.0.
      - --advertise-client-urls=http://0.0.0.0:2379
      - --initial-advertise-peer-urls=http://0.0.0.0:2380
    secrets: [journal-password]
    # Each member gets a free port of this machine.
    ports: ["127.0.0.1::2379"]
    depends_on: [postgres]
    restart: unless-stopped

secrets:
  journal-password:
    file: ${JOURNAL_PASSWORD_FILE:-./journal-password}

volumes:
  postgres:
