# A broker, the schema registry, a Connect worker and the console: docker compose -f deploy/compose/dev.yaml up
#
# Nothing here has a login, so the ports are published only on this host's loopback address.
# Clients on the host use localhost:9092, and other containers of this project use ottla:19092.
name: ottla-dev

services:
  ottla:
    image: ${OTTLA_IMAGE:-ottla}
    build:
      context: ../..
      dockerfile: deploy/Containerfile
    hostname: ottla # the registry and Connect accept their host's name in the Host header
    command: [dev, --host, 0.0.0.0, --insecure, --data-dir, /var/lib/kafka/data]
    environment:
      OTTLA_LISTENERS: PLAINTEXT://:9092,DOCKER://:19092
      OTTLA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092,DOCKER://ottla:19092
      OTTLA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,DOCKER:PLAINTEXT
    ports:
      - 127.0.0.1:9092:9092 # broker
      - 127.0.0.1:8080:8080 # console
      - 127.0.0.1:8081:8081 # schema registry
      - 127.0.0.1:8083:8083 # Connect
    volumes:
      - data:/var/lib/kafka/data
    stop_grace_period: 60s

volumes:
  data:
