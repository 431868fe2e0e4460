# Three members in profile strict, with mutual TLS and encrypted data.
# See docs/operations/install.md, "Docker Compose".
name: holdfast

x-container: &container
  # `docker build -t holdfast:local .` makes it. No registry has it.
  image: holdfast:local
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-member: &member
  <<: *container
  command: [sh, -c, "set -a && . /etc/holdfast/holdfast.env && exec holdfast"]
  environment:
    ETCD_DATA_DIR: /var/lib/holdfast
    # For the health check, which has no client certificate.
    ETCD_LISTEN_METRICS_URLS: http://127.0.0.1:2381
  depends_on:
    certificates: {condition: service_completed_successfully}
  healthcheck:
    test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:2381/readyz"]
    interval: 5s
    start_period: 1m
  restart: unless-stopped
  stop_grace_period: 30s

services:
  # Creates the CAs, keys and settings at the first start. A member sees only its own folder.
  certificates:
    <<: *container
    # New volumes belong to root.
    user: "0"
    cap_add: [CHOWN, DAC_OVERRIDE]
    network_mode: none
    working_dir: /
    command:
      - sh
      - -ec
      - |
        if [ ! -e certs/n3/holdfast.env ]; then
            holdfastctl cert create-ca
            holdfastctl cert create-server n1=n1 n2=n2 n3=n3
            holdfastctl cert create-peer n1=n1 n2=n2 n3=n3
        fi
        chown -R 65532:65532 certs
    volumes: ["certs:/certs", "n1-keys:/certs/n1", "n2-keys:/certs/n2", "n3-keys:/certs/n3"]

  n1:
    <<: *member
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1-data:/var/lib/holdfast", "n1-keys:/etc/holdfast:ro"]
  n2:
    <<: *member
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2-data:/var/lib/holdfast", "n2-keys:/etc/holdfast:ro"]
  n3:
    <<: *member
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3-data:/var/lib/holdfast", "n3-keys:/etc/holdfast:ro"]

  # The client of the platform's root, for `docker compose run`. The profile excludes it from `up`.
  holdfastctl:
    <<: *container
    profiles: [tools]
    entrypoint: [holdfastctl]
    working_dir: /certs
    environment:
      ETCDCTL_ENDPOINTS: https://n1:2379,https://n2:2379,https://n3:2379
      ETCDCTL_CACERT: /certs/server-ca.crt
      ETCDCTL_CERT: /certs/client-root.crt
      ETCDCTL_KEY: /certs/client-root.key
    volumes: ["certs:/certs"]

volumes:
  certs:
  n1-data:
  n1-keys:
  n2-data:
  n2-keys:
  n3-data:
  n3-keys:
