# Use this file as prometheus.yml, or add its entries to yours. The REST API of each member serves /metrics.
global:
  evaluation_interval: 15s  # With the default of 1m, an alert can fire up to 45 s later.
scrape_configs:
  - job_name: patroni
    scrape_interval: 15s
    static_configs:
      - targets: ["10.0.0.1:8008", "10.0.0.2:8008", "10.0.0.3:8008"]
        # The groups of a Citus cluster share one scope. Give each group its own entry with this label, so that the
        # alerts and the dashboard judge it alone.
        # labels: {citus_group: "0"}
    # The file is a copy of the cluster's CA certificate. If the REST API does not use TLS, remove these two lines.
    scheme: https
    tls_config: {ca_file: /etc/prometheus/patroni-ca.pem}

rule_files:
  - /etc/prometheus/patroni-alerts.yml
