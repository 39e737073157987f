# An excerpt of prometheus.yml. The REST API of each member serves /metrics.
scrape_configs:
  - job_name: patroni
    scrape_interval: 15s
    static_configs:
      - targets: ["10.0.0.1:8008", "10.0.0.2:8008", "10.0.0.3:8008"]
    # with certificates:
    #scheme: https
    #tls_config: {ca_file: /etc/prometheus/patroni-ca.pem}

rule_files:
  - /etc/prometheus/patroni-alerts.yml
