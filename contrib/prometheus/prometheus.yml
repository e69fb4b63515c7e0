# Scrapes nodes that run with `--metrics`. These are the addresses of the demo: replace them with those of all your nodes.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: swarm
    static_configs:
      - targets: ["192.168.99.100:9323", "192.168.99.101:9323", "192.168.99.102:9323"]
