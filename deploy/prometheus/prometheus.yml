# Scrapes a root started with --metrics-bind 127.0.0.1:9464, and evaluates alerts.yml.
# To scrape a remote root, use its API port and an operator key:
#   scheme: https
#   authorization: {credentials_file: /etc/prometheus/swarm-operator.key}
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: task-swarm
    static_configs:
      - targets: ["127.0.0.1:9464"]
