# Prometheus, Alertmanager and Grafana for the cluster.
#
#     docker compose -f deploy/compose/cluster.yaml -f deploy/compose/observability.yaml up --detach --wait
#
# Grafana: http://localhost:3000 (anonymous access) · Prometheus: http://localhost:9090 · Alertmanager:
# http://localhost:9093. Alerts go to deploy/prometheus/alertmanager.yml's receivers: add your own there.
name: quipu

x-guarded: &guarded
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges:true]
  restart: unless-stopped

services:
  prometheus:
    <<: *guarded
    image: prom/prometheus:v3.5.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=15d
    ports: [127.0.0.1:9090:9090]
    volumes:
      - ../prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../helm/quipu/files/rules.yaml:/etc/prometheus/rules.yaml:ro
      - prometheus:/prometheus

  alertmanager:
    <<: *guarded
    image: prom/alertmanager:v0.28.1
    command:
      - --config.file=/etc/alertmanager/alertmanager.yml
      - --storage.path=/alertmanager
    ports: [127.0.0.1:9093:9093]
    volumes:
      - ../prometheus/alertmanager.yml:/etc/alertmanager/alertmanager.yml:ro
      - alertmanager:/alertmanager

  grafana:
    <<: *guarded
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/overview.json
    ports: [127.0.0.1:3000:3000]
    tmpfs: [/tmp]
    volumes:
      - ./grafana/datasources.yaml:/etc/grafana/provisioning/datasources/quipu.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/quipu.yaml:ro
      - ../helm/quipu/files/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  prometheus: {}
  alertmanager: {}
  grafana: {}
