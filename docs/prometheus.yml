# Discovers and scrapes all Balsa nodes in the namespace `balsa`. It is for a Prometheus outside the cluster, which reaches the
# nodes through `kubectl proxy --port=8001`. Inside the cluster, remove the parts that are marked "outside only".
global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [../charts/balsa/files/alerts.yaml]
scrape_configs:
  - job_name: balsa
    kubernetes_sd_configs:
      - role: pod
        api_server: http://127.0.0.1:8001 # outside only
        namespaces: {names: [balsa]}
        selectors: [{role: pod, label: app.kubernetes.io/component=node}]
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_container_name, __meta_kubernetes_pod_container_port_name]
        regex: balsa;client
        action: keep
      # The alerts and the dashboard tell clusters apart by namespace and job.
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_controller_name], target_label: job}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
      # Outside only: these two rules send each scrape through the API server.
      - source_labels: [namespace, instance]
        regex: (.+);(.+)
        replacement: /api/v1/namespaces/$1/pods/$2:3000/proxy/metrics
        target_label: __metrics_path__
      - {replacement: "127.0.0.1:8001", target_label: __address__}
