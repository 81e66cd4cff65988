# Three nodes on one machine, each with its own volume: docs/guides/docker.md.
#   docker compose up --detach --wait     then: docker compose exec n1 rondo status
#   docker compose down                   keeps the data; with --volumes it deletes it

# Only the service `secret` builds or pulls the image. Some versions of Compose fail if several services build the same tag.
x-image: &image
  image: ${RONDO_IMAGE:-rondo}
  pull_policy: never

x-node: &node
  restart: unless-stopped
  # A drain takes up to 30 s.
  stop_grace_period: 40s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on:
    certificates:
      condition: service_completed_successfully

x-settings: &settings
  RONDO_SEEDS: n1:7701,n2:7701,n3:7701
  RONDO_BOOTSTRAP_EXPECT: "3"
  RONDO_CLUSTER_SECRET_FILE: /etc/rondo/secret
  # With TLS beyond loopback, clients need access tokens.
  RONDO_TLS_CA_FILE: /etc/rondo/ca.pem
  RONDO_TLS_CERT_FILE: /etc/rondo/localhost.pem
  RONDO_TLS_KEY_FILE: /etc/rondo/localhost-key.pem
  # For the health check, and for commands in the container.
  RONDO_ENDPOINT: https://localhost:7700
  RONDO_CA_FILE: /etc/rondo/ca.pem

x-job: &job
  read_only: true
  network_mode: none
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck: {disable: true}
  volumes: ["secret:/etc/rondo"]
  # Replaces the image's volume, which `docker compose down` would not remove.
  tmpfs: [/var/lib/rondo]

services:
  # Creates the secret that the nodes share. Later runs keep it.
  secret:
    <<: *job
    image: ${RONDO_IMAGE:-rondo}
    build: {context: ., args: {PGO: "no"}}
    command: [config, secret, /etc/rondo/secret]

  # Creates an authority, and one certificate for all nodes. Later runs keep the authority, and renew the certificate.
  certificates:
    <<: [*image, *job]
    command: [cert, --dir, /etc/rondo, "localhost,127.0.0.1,n1,n2,n3"]
    depends_on:
      secret:
        condition: service_completed_successfully

  n1:
    <<: [*image, *node]
    hostname: n1
    environment: {<<: *settings, RONDO_NAME: n1, RONDO_ADVERTISE: "n1:7701", RONDO_ADVERTISE_CLIENT: "n1:7700"}
    ports: ["127.0.0.1:${RONDO_PORT_N1:-7700}:7700"]
    volumes: ["n1:/var/lib/rondo", "secret:/etc/rondo:ro"]

  n2:
    <<: [*image, *node]
    hostname: n2
    environment: {<<: *settings, RONDO_NAME: n2, RONDO_ADVERTISE: "n2:7701", RONDO_ADVERTISE_CLIENT: "n2:7700"}
    ports: ["127.0.0.1:${RONDO_PORT_N2:-7710}:7700"]
    volumes: ["n2:/var/lib/rondo", "secret:/etc/rondo:ro"]

  n3:
    <<: [*image, *node]
    hostname: n3
    environment: {<<: *settings, RONDO_NAME: n3, RONDO_ADVERTISE: "n3:7701", RONDO_ADVERTISE_CLIENT: "n3:7700"}
    ports: ["127.0.0.1:${RONDO_PORT_N3:-7720}:7700"]
    volumes: ["n3:/var/lib/rondo", "secret:/etc/rondo:ro"]

volumes: {n1: {}, n2: {}, n3: {}, secret: {}}
