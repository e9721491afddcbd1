rule_files: [prometheus-rules.yaml]

scrape_configs:
  - job_name: basic-agent
    scrape_interval: 15s
    http_sd_configs:
      # Every node needs [api] probe_listen = "0.0.0.0:9403", because the API listens on loopback.
      - url: http://127.0.0.1:9401/v1/discovery/prometheus?port=9403
        refresh_interval: 15s
