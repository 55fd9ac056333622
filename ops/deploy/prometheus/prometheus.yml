# Example for the three nodes of `strandline dev`. Every node and every `strandline gateway` is a target, by
# its HTTP port.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: strandline
    # For nodes with TLS and logins. The manual's page operate/security adds the user.
    # scheme: https
    # tls_config: { ca_file: /etc/prometheus/strandline-ca.pem }
    # basic_auth: { username: prometheus, password_file: /etc/prometheus/strandline.password }
    static_configs:
      - targets: ["localhost:8080", "localhost:8081", "localhost:8082"]
        # The alerts and the Grafana dashboard tell clusters apart by this label. Add an entry for each further cluster.
        labels: { strandline_cluster: dev }
