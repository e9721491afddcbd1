rule_files: [prometheus-rules.yaml]

scrape_configs:
  - job_name: basic-agent
    scrape_interval: 15s
    http_sd_configs:
      # Across hosts, set [api] probe_listen = "0.0.0.0:9403" on every node and append ?port=9403.
      - url: http://127.0.0.1:9401/v1/discovery/prometheus
        refresh_interval: 15s
