# Three brokers, each also a controller: docker compose -f deploy/compose/cluster.yaml up --wait
#
# Nothing here has a login, so the ports are published only on this host's loopback address.
# Clients on the host use localhost:9092,localhost:9192,localhost:9292. Other containers use ottla-1:19092 and so on.
name: ottla-cluster

x-node: &node
  image: ${OTTLA_IMAGE:-ottla}
  restart: unless-stopped
  stop_grace_period: 60s

x-settings: &settings
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@ottla-1:9093,2@ottla-2:9093,3@ottla-3:9093
  KAFKA_LISTENERS: DOCKER://:19092,HOST://:9092,CONTROLLER://:9093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: DOCKER:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: DOCKER
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2

services:
  ottla-1:
    <<: *node
    hostname: ottla-1
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: DOCKER://ottla-1:19092,HOST://localhost:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["data-1:/var/lib/kafka/data"]

  ottla-2:
    <<: *node
    hostname: ottla-2
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: DOCKER://ottla-2:19092,HOST://localhost:9192
    ports: ["127.0.0.1:9192:9092"]
    volumes: ["data-2:/var/lib/kafka/data"]

  ottla-3:
    <<: *node
    hostname: ottla-3
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: DOCKER://ottla-3:19092,HOST://localhost:9292
    ports: ["127.0.0.1:9292:9092"]
    volumes: ["data-3:/var/lib/kafka/data"]

volumes:
  data-1:
  data-2:
  data-3:
