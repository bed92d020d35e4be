# Example configuration for scraping heddle; copy it to /etc/prometheus/prometheus.yml. On each node,
# set metrics-address = "ADDRESS:5380" in /etc/heddle/heddle.toml. Use an address that only trusted
# hosts can reach.

rule_files:
  - heddle.rules.yml

scrape_configs:
  - job_name: heddle
    scrape_interval: 15s
    static_configs:
      - targets:
          - 10.0.0.1:5380
          - 10.0.0.2:5380
          - 10.0.0.3:5380
