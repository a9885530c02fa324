# Prometheus for the three nodes of compose.yaml.
global:
  scrape_interval: 10s
  evaluation_interval: 10s

rule_files: [/etc/prometheus/alerts.rules.yml]

scrape_configs:
  - job_name: crdtsync
    scheme: https
    tls_config:
      ca_file: /etc/crdtsync/tls/ca.crt
      server_name: node.crdtsync
    static_configs:
      - targets: ["n1:7420", "n2:7420", "n3:7420"]
