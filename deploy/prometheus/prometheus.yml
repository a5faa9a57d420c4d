# Scrapes the cluster of docs/how-to/three-hosts.md, with these keys in each server.properties:
#
#   klamm.http.host=0.0.0.0
#   klamm.http.port=9464
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The rules expect one job for each cluster, with a name that begins with "klamm".
  - job_name: klamm
    static_configs:
      # A node with both roles has two targets: its broker, and its controller on the next port.
      - targets: [kafka-1:9464, kafka-1:9465, kafka-2:9464, kafka-2:9465, kafka-3:9464, kafka-3:9465]
