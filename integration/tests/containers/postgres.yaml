# Replaces the image of PostgreSQL in packaging/compose-journal.yaml, so that the test needs no
# registry. The programs of `integration/setup` run with this machine's libraries.
version: "3.4"

services:
  postgres:
    image: ${ETCDD_IMAGE}
    user: "65534:65534"
    tmpfs: ["/scratch:mode=1777"]
    volumes:
      - /usr:/usr:ro
      - /bin:/bin:ro
      - /lib:/lib:ro
      - ${LOADER_FOLDER}:/lib64:ro
      - /etc/passwd:/etc/passwd:ro
      - ${POSTGRES_FOLDER}:/postgresql:ro
    command:
      - /bin/bash
      - -ec
      - |
        cd /scratch
        export PATH=/postgresql/bin:/usr/bin:/bin
        initdb --pgdata=data --username=postgres --pwfile="$$POSTGRES_PASSWORD_FILE" --no-locale
        echo "host all all all scram-sha-256" > data/pg_hba.conf
        exec postgres -D data -c listen_addresses='*' -c unix_socket_directories=
