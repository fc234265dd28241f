# One node for development. Its data is deleted with the container.
#
#     docker compose -f deploy/compose/dev.yaml up --build
#     quipu pub fees '{"amount":120}' --create && quipu sub fees --from start
#
# The console is at http://127.0.0.1:8080.
# If quipu is not installed on this machine: docker compose -f deploy/compose/dev.yaml exec quipu quipu …
# Any client that can reach the ports has full access, so they are published only on loopback.
name: quipu-dev

services:
  quipu:
    image: quipu:${QUIPU_VERSION:-0.1.0}
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
    command:
      - dev
      # No TLS and no logins. cluster.yaml has both.
      - --set=listeners.insecure=true
      - --set=listeners.client=0.0.0.0:9192
      # The advertised client address. For clients in other containers, set QUIPU_HOST=quipu.
      - --set=listeners.client-advertise=${QUIPU_HOST:-localhost}:9192
      # Kafka clients in other containers connect to quipu:19092, and those on this machine to
      # 127.0.0.1:9092.
      - --set=listeners.kafka=0.0.0.0:19092
      - --set=listeners.kafka-advertise=quipu:19092
      - --set=listeners.kafka-external=0.0.0.0:9092
      - --set=listeners.kafka-external-advertise=127.0.0.1:9092
      # The schema registry: http://quipu:8081 in other containers, http://127.0.0.1:8081 on this machine.
      - --set=listeners.schema-registry=0.0.0.0:8081
      # The console and the HTTP API. They are clients of the node, and may not reach QUIPU_HOST.
      - --set=listeners.http=0.0.0.0:8080
      - --set=http.node-addresses=${QUIPU_HOST:-localhost}:9192=quipu:9192
      - --set=listeners.metrics=0.0.0.0:9644
      # Requests to a published port do not come from a loopback address. This checks their Host too.
      - --set=http.hosts=localhost
      - --set=journal.file-bytes=16MiB
    environment:
      # The temporary data goes to the container's volume, not to memory.
      TMPDIR: /var/lib/quipu
      QUIPU_SERVERS: 127.0.0.1:9192
    ports:
      - 127.0.0.1:8080:8080
      - 127.0.0.1:8081:8081
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9192:9192
      - 127.0.0.1:9644:9644
    user: "10001:10001"
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: [no-new-privileges:true]
    init: false
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, /usr/bin/quipu, node, health]
      interval: 5s
      timeout: 5s
      start_period: 10s
