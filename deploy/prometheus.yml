# Prometheus for three nodes on this machine. In this folder: prometheus --config.file=prometheus.yml
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [alerts.rules.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: crdtsync  # the alerts and dashboards look for this name
    static_configs:
      - targets: ["127.0.0.1:7421", "127.0.0.1:7422", "127.0.0.1:7423"]
    # For the `http` address of nodes with TLS, add:
    # scheme: https
    # tls_config:
    #   ca_file: pki/ca.crt
    #   server_name: node.crdtsync  # every node's certificate has this name
