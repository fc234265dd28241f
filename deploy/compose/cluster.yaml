# A three-node cluster with persistent data, TLS and logins on one machine.
#
#     docker compose -f deploy/compose/cluster.yaml up --build --detach --wait
#     docker compose -f deploy/compose/cluster.yaml run --rm cli cluster health
#     docker compose -f deploy/compose/cluster.yaml kill quipu-1          # no data is lost
#     docker compose -f deploy/compose/cluster.yaml down --volumes        # also deletes the data
#
# A node that starts with an empty volume gets a new ID, and copies its data from the other two.
#
# The service cli logs in as admin. To do the same with a quipu command on this machine:
#
#     docker compose -f deploy/compose/cluster.yaml cp ca:/var/lib/quipu/user-admin admin
#     quipu context add compose quipus://localhost:9192,localhost:9193,localhost:9194 \
#         --tls-ca admin/ca.crt --tls-cert admin/tls.crt --tls-key admin/tls.key
#
# A node advertises only one address to Quipu's own clients. For those in other containers or on other
# machines, set PUBLISH=0.0.0.0 and QUIPU_HOST=<name of this machine> at every start.
#
# Kafka clients in containers of the network quipu_default connect to
# quipu-1:19092,quipu-2:19092,quipu-3:19092, and other Kafka clients to ports 9094 to 9096 of QUIPU_HOST.
# Both use TLS and log in, with a token or a certificate (docs/how-to/kafka-clients.md):
#
#     kcat -L -b 127.0.0.1:9094,127.0.0.1:9095,127.0.0.1:9096 -X security.protocol=SSL \
#         -X ssl.ca.location=admin/ca.crt -X ssl.certificate.location=admin/tls.crt \
#         -X ssl.key.location=admin/tls.key
#
# The schema registry is at https://quipu-1:8081 and so on in containers, and at ports 8081 to 8083 of
# QUIPU_HOST. Its clients log in with a token (docs/how-to/schemas.md).
#
# The console and the HTTP API are at https://localhost:8080, and at ports 8084 and 8085 on the other
# nodes. Their CA is admin/ca.crt. Log in to the console with the token from:
#
#     docker compose -f deploy/compose/cluster.yaml run --rm cli access login
name: quipu

x-quipu: &quipu
  image: quipu:${QUIPU_VERSION:-0.1.0}
  build:
    context: ../..
    dockerfile: deploy/Dockerfile
  user: "10001:10001"
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]

x-node: &node
  <<: *quipu
  command: [serve]
  restart: unless-stopped
  # Time to transfer leaderships and flush the journal.
  stop_grace_period: 90s
  ulimits:
    nofile: 65536

x-settings: &settings
  QUIPU_CLUSTER__BOOTSTRAP: quipu-1:9292,quipu-2:9292,quipu-3:9292
  QUIPU_NODE__DATA_DIR: /var/lib/quipu/data
  QUIPU_LISTENERS__PEER: 0.0.0.0:9292
  QUIPU_LISTENERS__KAFKA: 0.0.0.0:19092
  QUIPU_LISTENERS__SCHEMA_REGISTRY: 0.0.0.0:8081
  QUIPU_LISTENERS__HTTP: 0.0.0.0:8080
  # The console and the HTTP API are clients of all nodes, and localhost is their own container.
  QUIPU_HTTP__NODE_ADDRESSES: ${QUIPU_HOST:-localhost}:9192=quipu-1:9192,${QUIPU_HOST:-localhost}:9193=quipu-2:9193,${QUIPU_HOST:-localhost}:9194=quipu-3:9194
  QUIPU_LISTENERS__METRICS: 0.0.0.0:9644
  # Requests to a published port do not come from a loopback address. This checks their Host too.
  QUIPU_HTTP__HOSTS: localhost
  QUIPU_TLS__CERTIFICATE: /var/lib/quipu/tls/tls.crt
  QUIPU_TLS__KEY: /var/lib/quipu/tls/tls.key
  QUIPU_TLS__CA: /var/lib/quipu/tls/ca.crt
  # The cluster assigns the node IDs, so the certificates name none.
  QUIPU_TLS__PEER_NAMES: spiffe://quipu/node

# Issues a node's certificate into its volume at every start, so that a node never has the CA's key.
x-certificate: &certificate
  <<: *quipu
  network_mode: none
  depends_on:
    ca: {condition: service_completed_successfully}

x-health: &health
  # Checks only this node, so that problems on other nodes do not mark it unhealthy.
  test: [CMD, /usr/bin/quipu, node, health, --local]
  interval: 5s
  timeout: 5s
  start_period: 30s

services:
  # Creates the CA and the certificate of admin, once. A new volume takes its owner from the image's
  # directory, so each volume is written at /var/lib/quipu.
  ca:
    <<: *quipu
    network_mode: none
    command: [cert, init, --dir=/var/lib/quipu, --if-not-exists]
    volumes: [ca:/var/lib/quipu]

  certificate-1:
    <<: *certificate
    command: [cert, node, --shared, --host=quipu-1, "--host=${QUIPU_HOST:-localhost}", --dir=/ca,
      --out=/var/lib/quipu/tls, --renew]
    volumes: [ca:/ca:ro, data-1:/var/lib/quipu]

  certificate-2:
    <<: *certificate
    command: [cert, node, --shared, --host=quipu-2, "--host=${QUIPU_HOST:-localhost}", --dir=/ca,
      --out=/var/lib/quipu/tls, --renew]
    volumes: [ca:/ca:ro, data-2:/var/lib/quipu]

  certificate-3:
    <<: *certificate
    command: [cert, node, --shared, --host=quipu-3, "--host=${QUIPU_HOST:-localhost}", --dir=/ca,
      --out=/var/lib/quipu/tls, --renew]
    volumes: [ca:/ca:ro, data-3:/var/lib/quipu]

  quipu-1:
    <<: *node
    depends_on:
      certificate-1: {condition: service_completed_successfully}
    environment:
      <<: *settings
      QUIPU_LISTENERS__PEER_ADVERTISE: quipu-1:9292
      QUIPU_LISTENERS__CLIENT: 0.0.0.0:9192
      QUIPU_LISTENERS__CLIENT_ADVERTISE: ${QUIPU_HOST:-localhost}:9192
      QUIPU_LISTENERS__KAFKA_ADVERTISE: quipu-1:19092
      QUIPU_LISTENERS__KAFKA_EXTERNAL: 0.0.0.0:9094
      QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE: ${QUIPU_HOST:-localhost}:9094
    ports:
      - ${PUBLISH:-127.0.0.1}:9192:9192
      - ${PUBLISH:-127.0.0.1}:9094:9094
      - ${PUBLISH:-127.0.0.1}:8081:8081
      - ${PUBLISH:-127.0.0.1}:8080:8080
      - 127.0.0.1:9644:9644
    volumes: [data-1:/var/lib/quipu]
    healthcheck: *health

  quipu-2:
    <<: *node
    depends_on:
      certificate-2: {condition: service_completed_successfully}
    environment:
      <<: *settings
      QUIPU_LISTENERS__PEER_ADVERTISE: quipu-2:9292
      QUIPU_LISTENERS__CLIENT: 0.0.0.0:9193
      QUIPU_LISTENERS__CLIENT_ADVERTISE: ${QUIPU_HOST:-localhost}:9193
      QUIPU_LISTENERS__KAFKA_ADVERTISE: quipu-2:19092
      QUIPU_LISTENERS__KAFKA_EXTERNAL: 0.0.0.0:9095
      QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE: ${QUIPU_HOST:-localhost}:9095
    ports:
      - ${PUBLISH:-127.0.0.1}:9193:9193
      - ${PUBLISH:-127.0.0.1}:9095:9095
      - ${PUBLISH:-127.0.0.1}:8082:8081
      - ${PUBLISH:-127.0.0.1}:8084:8080
      - 127.0.0.1:9645:9644
    volumes: [data-2:/var/lib/quipu]
    healthcheck: *health

  quipu-3:
    <<: *node
    depends_on:
      certificate-3: {condition: service_completed_successfully}
    environment:
      <<: *settings
      QUIPU_LISTENERS__PEER_ADVERTISE: quipu-3:9292
      QUIPU_LISTENERS__CLIENT: 0.0.0.0:9194
      QUIPU_LISTENERS__CLIENT_ADVERTISE: ${QUIPU_HOST:-localhost}:9194
      QUIPU_LISTENERS__KAFKA_ADVERTISE: quipu-3:19092
      QUIPU_LISTENERS__KAFKA_EXTERNAL: 0.0.0.0:9096
      QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE: ${QUIPU_HOST:-localhost}:9096
    ports:
      - ${PUBLISH:-127.0.0.1}:9194:9194
      - ${PUBLISH:-127.0.0.1}:9096:9096
      - ${PUBLISH:-127.0.0.1}:8083:8081
      - ${PUBLISH:-127.0.0.1}:8085:8080
      - 127.0.0.1:9646:9644
    volumes: [data-3:/var/lib/quipu]
    healthcheck: *health

  # Runs the command line where the nodes' addresses resolve: `run --rm cli pub fees 120 --create`.
  cli:
    image: quipu:${QUIPU_VERSION:-0.1.0}
    profiles: [cli]
    network_mode: host
    command: [node, list]
    environment:
      QUIPU_SERVERS: localhost:9192,localhost:9193,localhost:9194
      QUIPU_TLS_CA: /ca/user-admin/ca.crt
      QUIPU_TLS_CERT: /ca/user-admin/tls.crt
      QUIPU_TLS_KEY: /ca/user-admin/tls.key
    volumes: [ca:/ca:ro]
    user: "10001:10001"
    read_only: true
    tmpfs: [/tmp, /var/lib/quipu]
    cap_drop: [ALL]
    security_opt: [no-new-privileges:true]

volumes:
  ca: {}
  data-1: {}
  data-2: {}
  data-3: {}
