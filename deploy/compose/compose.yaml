# Three nodes with TLS on one machine. In this folder:
#
#   docker compose build
#   docker compose up --wait                         # add --profile monitoring before `up` for Prometheus
#   docker compose exec n1 crdtsync status
#
# Prometheus, with the alert rules, is then at http://127.0.0.1:9090.
#
# Fetch the certificate that your browser and curl must trust:
#   docker compose cp n1:/etc/crdtsync/tls/ca.crt .
# Issue a client's certificate, into the same folder as ca.crt:
#   docker compose run --rm certificates "crdtsync tls client shop --ca ca --out /etc/crdtsync/tls"
# Renew the nodes' certificates, which are valid for a year:
#   docker compose run --rm certificates "rm /etc/crdtsync/tls/ca.crt"
#   docker compose run --rm certificates
# Delete everything, including the data:
#   docker compose --profile monitoring down --volumes
name: crdtsync

x-restricted: &restricted
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-mounts:
  - &settings ./node.toml:/etc/crdtsync/node.toml:ro
  - &tls tls:/etc/crdtsync/tls:ro

x-node: &node
  <<: *restricted
  image: crdtsync:0.7.0
  pull_policy: never
  command: [start, /var/lib/crdtsync/data, --config, /etc/crdtsync/node.toml]
  depends_on:
    certificates: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 40s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - >-
        import ssl, urllib.request;
        urllib.request.urlopen("https://127.0.0.1:7420/readyz",
        context=ssl.create_default_context(cafile="/etc/crdtsync/tls/ca.crt"))
    interval: 5s
    start_period: 60s

services:
  # Creates the certificates on the first start. The authority's key stays in a volume that the nodes do not mount.
  certificates:
    <<: *restricted
    image: crdtsync:0.7.0
    build: {context: ../.., dockerfile: deploy/Containerfile}
    network_mode: none
    entrypoint: [sh, -ec]
    command:
      - |
        cd /etc/crdtsync/tls
        test ! -e ca.crt || exit 0
        ca=/var/lib/crdtsync/ca
        test -e $$ca/ca.crt || crdtsync tls ca $$ca
        for name in n1 n2 n3; do
          crdtsync tls node $$name --ca $$ca --out . --force --host $$name --host localhost --host 127.0.0.1
        done
        cp $$ca/ca.crt .
    volumes: ["ca:/var/lib/crdtsync", "tls:/etc/crdtsync/tls"]

  n1:
    <<: *node
    environment:
      CRDTSYNC_ADVERTISE: n1:7400
      CRDTSYNC_TLS_CA: /etc/crdtsync/tls/ca.crt
      CRDTSYNC_TLS_CERT: /etc/crdtsync/tls/n1.crt
      CRDTSYNC_TLS_KEY: /etc/crdtsync/tls/n1.key
    ports: ["127.0.0.1:7411:7410", "127.0.0.1:7421:7420"]
    volumes: [*settings, *tls, "n1:/var/lib/crdtsync"]

  n2:
    <<: *node
    environment:
      CRDTSYNC_ADVERTISE: n2:7400
      CRDTSYNC_TLS_CA: /etc/crdtsync/tls/ca.crt
      CRDTSYNC_TLS_CERT: /etc/crdtsync/tls/n2.crt
      CRDTSYNC_TLS_KEY: /etc/crdtsync/tls/n2.key
    ports: ["127.0.0.1:7412:7410", "127.0.0.1:7422:7420"]
    volumes: [*settings, *tls, "n2:/var/lib/crdtsync"]

  n3:
    <<: *node
    environment:
      CRDTSYNC_ADVERTISE: n3:7400
      CRDTSYNC_TLS_CA: /etc/crdtsync/tls/ca.crt
      CRDTSYNC_TLS_CERT: /etc/crdtsync/tls/n3.crt
      CRDTSYNC_TLS_KEY: /etc/crdtsync/tls/n3.key
    ports: ["127.0.0.1:7413:7410", "127.0.0.1:7423:7420"]
    volumes: [*settings, *tls, "n3:/var/lib/crdtsync"]

  prometheus:
    <<: *restricted
    profiles: [monitoring]
    image: prom/prometheus:v2.42.0
    depends_on:
      certificates: {condition: service_completed_successfully}
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - *tls
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../alerts.rules.yml:/etc/prometheus/alerts.rules.yml:ro
      - prometheus:/prometheus

volumes: {ca: {}, tls: {}, n1: {}, n2: {}, n3: {}, prometheus: {}}
