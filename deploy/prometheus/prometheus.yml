# Scrapes three members with TLS and a client certificate. Copy rules.yml and the three files of
# `tls_config` to /etc/prometheus/holdfast/, and let only Prometheus read the key.
#
# The certificate names a user who can read the metrics of all tenants, but no key:
#
#   holdfastctl cert create-client prometheus
#   holdfastctl user add prometheus --no-password
#   holdfastctl user grant-role prometheus holdfast:monitoring
#
# Start the members with --metrics=extensive, or they do not measure the latency of requests.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /etc/prometheus/holdfast/rules.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: [localhost:9093]

scrape_configs:
  # Rules and dashboard take one job for one cluster.
  - job_name: holdfast
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/holdfast/server-ca.crt
      cert_file: /etc/prometheus/holdfast/client-prometheus.crt
      key_file: /etc/prometheus/holdfast/client-prometheus.key
    # Name each member: a load balancer would mix their counters.
    static_configs:
      - targets:
          - n1.example:2379
          - n2.example:2379
          - n3.example:2379
