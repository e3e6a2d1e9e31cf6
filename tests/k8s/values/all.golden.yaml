---
# Source: balsa/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: balsa
      app.kubernetes.io/instance: balsa
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: peer
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: balsa
              app.kubernetes.io/instance: balsa
              app.kubernetes.io/component: node
    - ports:
        - port: client
      from:
        - namespaceSelector:
            matchLabels:
              team: shop
        # The nodes themselves, when they join, and the failover test.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: balsa
              app.kubernetes.io/instance: balsa

---
# Source: balsa/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
spec:
  maxUnavailable: 2
  # Without a leader no Pod is ready, and each that is left may be the one that makes the quorum: then none is evicted.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: balsa
      app.kubernetes.io/instance: balsa
      app.kubernetes.io/component: node

---
# Source: balsa/templates/access.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
  annotations:
    example.com/role: balsa

---
# Source: balsa/templates/tests/failover.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: store-failover
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: failover-test

---
# Source: balsa/templates/access.yaml
# The cluster key. The first founder writes it, and whoever has a copy writes it again if it is lost.
apiVersion: v1
kind: Secret
metadata:
  name: store-key
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
type: Opaque

---
# Source: balsa/templates/access.yaml
# The mark that this cluster was founded: nodes write it, outside of their volumes, so that blank disks never found another
# one in its place. Without data here: what nodes write stays through upgrades.
apiVersion: v1
kind: ConfigMap
metadata:
  name: store-founding
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0

---
# Source: balsa/templates/access.yaml
# What clients have to trust. The nodes write it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: store-ca
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0

---
# Source: balsa/templates/metrics.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: store-dashboard
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
    grafana_dashboard: "1"
data:
  balsa.json: |-
    {
     "title": "Balsa",
     "uid": "balsa",
     "tags": [
      "balsa"
     ],
     "schemaVersion": 39,
     "editable": true,
     "refresh": "10s",
     "time": {
      "from": "now-1h",
      "to": "now"
     },
     "templating": {
      "list": [
       {
        "name": "datasource",
        "type": "datasource",
        "query": "prometheus",
        "current": {}
       },
       {
        "name": "namespace",
        "type": "query",
        "datasource": {
         "type": "prometheus",
         "uid": "${datasource}"
        },
        "query": {
         "query": "label_values(balsa_term, namespace)",
         "refId": "namespace"
        },
        "definition": "label_values(balsa_term, namespace)",
        "includeAll": true,
        "allValue": ".*",
        "multi": true,
        "refresh": 2,
        "current": {
         "text": "All",
         "value": "$__all"
        }
       },
       {
        "name": "job",
        "type": "query",
        "datasource": {
         "type": "prometheus",
         "uid": "${datasource}"
        },
        "query": {
         "query": "label_values(balsa_term{namespace=~\"$namespace\"}, job)",
         "refId": "job"
        },
        "definition": "label_values(balsa_term{namespace=~\"$namespace\"}, job)",
        "includeAll": true,
        "allValue": ".*",
        "multi": true,
        "refresh": 2,
        "current": {
         "text": "All",
         "value": "$__all"
        }
       }
      ]
     },
     "panels": [
      {
       "id": 1,
       "type": "row",
       "title": "The cluster",
       "collapsed": false,
       "gridPos": {
        "x": 0,
        "y": 0,
        "w": 24,
        "h": 1
       },
       "panels": []
      },
      {
       "id": 2,
       "type": "stat",
       "title": "Leader known",
       "description": "Whether any member knows a leader",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "bool_yes_no",
         "thresholds": {
          "mode": "absolute",
          "steps": [
           {
            "color": "red",
            "value": null
           },
           {
            "color": "green",
            "value": 1
           }
          ]
         }
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_has_leader{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 3,
       "type": "stat",
       "title": "Voters",
       "description": "Members that vote",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 4,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_voters{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 4,
       "type": "stat",
       "title": "Voters that answer",
       "description": "As the leader sees it",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_voters_answering{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 5,
       "type": "stat",
       "title": "Members silent",
       "description": "As the leader sees it",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 12,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "thresholds": {
          "mode": "absolute",
          "steps": [
           {
            "color": "green",
            "value": null
           },
           {
            "color": "orange",
            "value": 1
           }
          ]
         }
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_members_silent{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 6,
       "type": "stat",
       "title": "Term",
       "description": "Rises with each election",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_term{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 7,
       "type": "stat",
       "title": "Revision",
       "description": "Rises with each change of a key",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 20,
        "y": 1,
        "w": 4,
        "h": 4
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none"
        },
        "overrides": []
       },
       "options": {
        "reduceOptions": {
         "calcs": [
          "lastNotNull"
         ]
        },
        "colorMode": "value",
        "graphMode": "none"
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max(balsa_revision{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 8,
       "type": "timeseries",
       "title": "Role",
       "description": "1: this member leads",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 5,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_role{namespace=~\"$namespace\", job=~\"$job\", role=\"leader\"}",
         "legendFormat": "{{instance}} leads",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 9,
       "type": "timeseries",
       "title": "Leader changes",
       "description": "As each member sees them",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 5,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (instance) (increase(balsa_leader_changes_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 10,
       "type": "timeseries",
       "title": "Lag",
       "description": "Entries that a member does not yet hold durably",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 5,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "max by (slot) (balsa_peer_lag_entries{namespace=~\"$namespace\", job=~\"$job\"}) > 0 or max(balsa_peer_lag_entries{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "slot {{slot}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 11,
       "type": "row",
       "title": "Requests",
       "collapsed": false,
       "gridPos": {
        "x": 0,
        "y": 13,
        "w": 24,
        "h": 1
       },
       "panels": []
      },
      {
       "id": 12,
       "type": "timeseries",
       "title": "Requests",
       "description": "Answered, by route",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 14,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "reqps",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (route, method) (rate(balsa_http_requests_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval])) > 0",
         "legendFormat": "{{method}} {{route}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 13,
       "type": "timeseries",
       "title": "Refusals and errors",
       "description": "By class of the status; turned away: not even tried",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 14,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "reqps",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (status) (rate(balsa_http_requests_total{namespace=~\"$namespace\", job=~\"$job\", status=~\"4xx|5xx\"}[$__rate_interval]))",
         "legendFormat": "{{status}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "sum by (reason) (rate(balsa_rejected_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "turned away: {{reason}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 14,
       "type": "timeseries",
       "title": "Latency, 99th percentile",
       "description": "From a request's head to its answer",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 14,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "histogram_quantile(0.99, sum by (le, route, method) (rate(balsa_http_request_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\", route=~\"/.key.|/v1/kv/.key.\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{method}} {{route}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 15,
       "type": "timeseries",
       "title": "Connections",
       "description": "Open client connections",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 22,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_http_connections{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 16,
       "type": "timeseries",
       "title": "Writes in flight",
       "description": "Taken, not yet answered",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 22,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_writes_in_flight{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "balsa_write_bytes_in_flight{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}, bytes",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 17,
       "type": "timeseries",
       "title": "Replies remembered",
       "description": "What makes a retry safe",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 22,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_reply_table_entries{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}, keys",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "balsa_sessions{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}, sessions",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 18,
       "type": "row",
       "title": "The way of a write",
       "collapsed": false,
       "gridPos": {
        "x": 0,
        "y": 30,
        "w": 24,
        "h": 1
       },
       "panels": []
      },
      {
       "id": 19,
       "type": "timeseries",
       "title": "Persist, median and 99th percentile",
       "description": "Each fdatasync of the log",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 31,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "histogram_quantile(0.5, sum by (le, instance) (rate(balsa_log_fsync_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p50",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "histogram_quantile(0.99, sum by (le, instance) (rate(balsa_log_fsync_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p99",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 20,
       "type": "timeseries",
       "title": "Commit, median and 99th percentile",
       "description": "From propose to commit, on the leader",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 31,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "histogram_quantile(0.5, sum by (le, instance) (rate(balsa_commit_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p50",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "histogram_quantile(0.99, sum by (le, instance) (rate(balsa_commit_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p99",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 21,
       "type": "timeseries",
       "title": "Apply, median and 99th percentile",
       "description": "A batch of committed entries",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 31,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "s",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "histogram_quantile(0.5, sum by (le, instance) (rate(balsa_apply_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p50",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "histogram_quantile(0.99, sum by (le, instance) (rate(balsa_apply_duration_seconds_bucket{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))) >= 0",
         "legendFormat": "{{instance}} p99",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 22,
       "type": "timeseries",
       "title": "Entries in a synced batch",
       "description": "Group commit at work",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 39,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (instance) (rate(balsa_log_batch_entries_sum{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval])) / sum by (instance) (rate(balsa_log_batch_entries_count{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 23,
       "type": "timeseries",
       "title": "Indexes",
       "description": "Where each member is",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 39,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_commit_index{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} committed",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "balsa_applied_index{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} applied",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "C",
         "expr": "balsa_log_last_index{namespace=~\"$namespace\", job=~\"$job\"} - balsa_log_first_index{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} entries in the log",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 24,
       "type": "timeseries",
       "title": "Digest",
       "description": "Equal on all members at an equal index, or something is badly wrong",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 39,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_digest_index{namespace=~\"$namespace\", job=~\"$job\", every=\"256\"}",
         "legendFormat": "{{instance}} index",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "balsa_digest{namespace=~\"$namespace\", job=~\"$job\", every=\"256\"}",
         "legendFormat": "{{instance}} digest",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 25,
       "type": "row",
       "title": "Disk and network",
       "collapsed": false,
       "gridPos": {
        "x": 0,
        "y": 47,
        "w": 24,
        "h": 1
       },
       "panels": []
      },
      {
       "id": 26,
       "type": "timeseries",
       "title": "Disk left",
       "description": "Below the headroom, writes are refused",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 48,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "bytes",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_disk_available_bytes{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "max(balsa_disk_headroom_bytes{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "headroom",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 27,
       "type": "timeseries",
       "title": "Log, store, overlay",
       "description": "What the state takes",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 48,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "bytes",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "balsa_log_size_bytes{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} log",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "balsa_store_size_bytes{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} store",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "C",
         "expr": "balsa_overlay_size_bytes{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}} overlay, in memory",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 28,
       "type": "timeseries",
       "title": "Snapshots",
       "description": "For members that are too far behind for the log",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 48,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (event) (increase(balsa_snapshots_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{event}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "sum by (direction) (balsa_snapshots_in_progress{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "under way, {{direction}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "C",
         "expr": "sum by (direction) (rate(balsa_snapshot_bytes_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "bytes a second, {{direction}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 29,
       "type": "timeseries",
       "title": "Between members",
       "description": "Bytes of messages and snapshots",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 0,
        "y": 56,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "Bps",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (instance) (rate(balsa_peer_sent_bytes_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}} sends",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "sum by (instance) (rate(balsa_peer_received_bytes_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}} receives",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 30,
       "type": "timeseries",
       "title": "Trouble between members",
       "description": "Each is normal now and then",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 8,
        "y": 56,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "cps",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "sum by (instance) (rate(balsa_peer_dial_failures_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}}: dials failed",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "sum by (instance) (rate(balsa_peer_dropped_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}}: messages dropped",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "C",
         "expr": "sum by (instance, reason) (rate(balsa_peer_refused_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval])) > 0 or sum(rate(balsa_peer_refused_total{namespace=~\"$namespace\", job=~\"$job\"}[$__rate_interval]))",
         "legendFormat": "{{instance}}: refused, {{reason}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      },
      {
       "id": 31,
       "type": "timeseries",
       "title": "Versions",
       "description": "Who runs what, and since when",
       "datasource": {
        "type": "prometheus",
        "uid": "${datasource}"
       },
       "gridPos": {
        "x": 16,
        "y": 56,
        "w": 8,
        "h": 8
       },
       "fieldConfig": {
        "defaults": {
         "unit": "none",
         "min": 0
        },
        "overrides": []
       },
       "options": {
        "legend": {
         "displayMode": "list",
         "placement": "bottom"
        },
        "tooltip": {
         "mode": "multi"
        }
       },
       "targets": [
        {
         "refId": "A",
         "expr": "count by (version) (balsa_build_info{namespace=~\"$namespace\", job=~\"$job\"})",
         "legendFormat": "{{version}}",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        },
        {
         "refId": "B",
         "expr": "time() - balsa_start_time_seconds{namespace=~\"$namespace\", job=~\"$job\"}",
         "legendFormat": "{{instance}}: seconds since start",
         "datasource": {
          "type": "prometheus",
          "uid": "${datasource}"
         }
        }
       ]
      }
     ]
    }
    

---
# Source: balsa/templates/access.yaml
# All that a node may do: read how large its StatefulSet is meant to be, and read and write the mark, the key and the certificate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [store]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [store-founding, store-ca]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [store-key]
    verbs: [get, patch]

---
# Source: balsa/templates/tests/failover.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: store-failover
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: failover-test
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [store]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      - store-0
      - store-1
      - store-2
      - store-3
      - store-4
      - store-5
      - store-6
      - store-7
      - store-8
      - store-9
      - store-10
      - store-11
      - store-12
      - store-13
      - store-14
      - store-15
      - store-16
      - store-17
      - store-18
      - store-19
      - store-20
      - store-21
      - store-22
      - store-23
      - store-24
      - store-25
      - store-26
      - store-27
      - store-28
      - store-29
      - store-30
      - store-31
      - store-32
      - store-33
      - store-34
      - store-35
      - store-36
      - store-37
      - store-38
      - store-39
      - store-40
      - store-41
      - store-42
      - store-43
      - store-44
      - store-45
      - store-46
      - store-47
      - store-48
      - store-49
      - store-50
      - store-51
      - store-52
      - store-53
      - store-54
      - store-55
      - store-56
      - store-57
      - store-58
      - store-59
      - store-60
      - store-61
      - store-62
      - store-63
    verbs: [get, delete]

---
# Source: balsa/templates/access.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: store
subjects:
  - kind: ServiceAccount
    name: store
    namespace: golden

---
# Source: balsa/templates/tests/failover.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: store-failover
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: failover-test
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: store-failover
subjects:
  - kind: ServiceAccount
    name: store-failover
    namespace: golden

---
# Source: balsa/templates/services.yaml
# Where nodes find each other: names of single Pods, before they are ready, too.
apiVersion: v1
kind: Service
metadata:
  name: store-headless
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
    balsa.kv/scrape: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 3000
      targetPort: client # HTTP and TLS
    - name: peer
      port: 3300
      targetPort: peer
      appProtocol: tcp

---
# Source: balsa/templates/services.yaml
# Where clients ask: any member that is ready.
apiVersion: v1
kind: Service
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
  annotations:
    example.com/internal: "true"
spec:
  type: LoadBalancer
  selector:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 80
      targetPort: client # HTTP and TLS

---
# Source: balsa/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
  annotations:
    balsa.kv/initial-size: "3"
    balsa.kv/replica-count: "5"
spec:
  replicas: 5
  serviceName: store-headless
  # All at once: nodes find each other, and none waits for another to be ready. Updates are one at a time all the same.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0 # `kubectl balsa upgrade` raises it for as long as it works
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Delete
    whenScaled: Retain # also what a scale-in leaves may be the last copy
  selector:
    matchLabels:
      app.kubernetes.io/name: balsa
      app.kubernetes.io/instance: balsa
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: balsa
        app.kubernetes.io/instance: balsa
        app.kubernetes.io/component: node
        team: platform
      annotations:
        kubectl.kubernetes.io/default-container: balsa
        balsa.kv/template-hash: "d54f4b83685cf4d9"
        example.com/note: "yes"
    spec:
      serviceAccountName: store
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: 300
      enableServiceLinks: false
      imagePullSecrets:
        - name: pull
      priorityClassName: system-cluster-critical
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: balsa
          image: registry.example/balsa:1.2.3
          imagePullPolicy: Always
          args: [serve]
          terminationMessagePolicy: FallbackToLogsOnError # `kubectl balsa status` shows it
          ports:
            - name: client
              containerPort: 3000
            - name: peer
              containerPort: 3300
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: BALSA_SLOT
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: BALSA_INITIAL_PEERS
              value: "0=store-0.store-headless.golden.svc:3300,1=store-1.store-headless.golden.svc:3300,2=store-2.store-headless.golden.svc:3300"
            - name: BALSA_DATA
              value: /var/lib/balsa/data
            - name: BALSA_LISTEN
              value: "0.0.0.0:3000"
            - name: BALSA_PEER_LISTEN
              value: "0.0.0.0:3300"
            - name: BALSA_ADVERTISE
              value: $(POD_NAME).store-headless.golden.svc:3000
            - name: BALSA_PEER_ADVERTISE
              value: $(POD_NAME).store-headless.golden.svc:3300
            - name: BALSA_KUBERNETES_STATEFUL_SET
              value: store
            - name: BALSA_KUBERNETES_KEY
              value: store-key
            - name: BALSA_KUBERNETES_AUDIENCE
              value: store.golden.svc
            - name: BALSA_LOCAL_ACCESS
              value: "true"
            - name: BALSA_PLAIN_TOKENS
              value: "false"
            - name: BALSA_TLS
              value: /etc/balsa/tls
            - name: BALSA_ETCD_CLIENT_CA
              value: /etc/balsa/tls/ca.crt
            - name: BALSA_ELECTION_TIMEOUT_MS
              value: "1000"
            - name: BALSA_LOG_FORMAT
              value: "text"
            - name: BALSA_VALUE_BYTES_MAX
              value: "2097152"
            - name: RUST_BACKTRACE
              value: "1"
          # Lets the node serve clients until Services have forgotten the Pod. Takes longer only if the Pod was scaled in (until
          # its member is removed), or if the others need it (at most a minute).
          lifecycle:
            preStop:
              exec:
                command: [/balsa-node, pre-stop]
          startupProbe:
            httpGet:
              path: /livez
              port: client
            failureThreshold: 120
            periodSeconds: 1
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: client
            failureThreshold: 6
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: client
            failureThreshold: 3
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /var/lib/balsa
            - name: tls
              mountPath: /etc/balsa/tls
              readOnly: true
      volumes:
        - name: tls
          projected:
            sources:
              - secret:
                  name: "kv-tls"
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
              - configMap:
                  name: "kv-clients"
                  items: [{key: ca.crt, path: ca.crt}]
      nodeSelector:
        disk: nvme
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/name: balsa
            topologyKey: kubernetes.io/hostname
      tolerations:
        - effect: NoSchedule
          key: dedicated
          operator: Equal
          value: balsa
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: balsa
              app.kubernetes.io/instance: balsa
              app.kubernetes.io/component: node
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: balsa
              app.kubernetes.io/instance: balsa
              app.kubernetes.io/component: node
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: balsa
          app.kubernetes.io/instance: balsa
          app.kubernetes.io/component: node
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: "fast"
        resources:
          requests:
            storage: 100Gi

---
# Source: balsa/templates/tests/failover.yaml
# A template that never runs by itself: kubectl create job NAME --from=cronjob/store-failover
apiVersion: batch/v1
kind: CronJob
metadata:
  name: store-failover
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: failover-test
spec:
  suspend: true
  schedule: "@yearly"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels:
            app.kubernetes.io/name: balsa
            app.kubernetes.io/instance: balsa
            app.kubernetes.io/component: failover-test
            kuma.io/sidecar-injection: disabled
            sidecar.istio.io/inject: "false"
          annotations:
            consul.hashicorp.com/connect-inject: "false"
            linkerd.io/inject: disabled
        spec:
          restartPolicy: Never
          serviceAccountName: store-failover
          enableServiceLinks: false
          imagePullSecrets:
            - name: pull
          securityContext:
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: failover-test
              image: registry.example/balsa:1.2.3
              imagePullPolicy: Always
              command: [/balsa-deploy]
              args:
                - --namespace=golden
                - --name=store
                - failover-test
                - --endpoints=http://store.golden.svc:80,http://store-0.store-headless.golden.svc:3000,http://store-1.store-headless.golden.svc:3000,http://store-2.store-headless.golden.svc:3000,http://store-3.store-headless.golden.svc:3000,http://store-4.store-headless.golden.svc:3000
                - --kills=3
                - --per-second=200
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 100m
                  memory: 64Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true

---
# Source: balsa/templates/metrics.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
    release: prometheus
spec:
  # Alerts on the nodes' own metrics, for Prometheus' rule_files and for the chart's PrometheusRule. Series with the same namespace
  # and job belong to the same cluster. Each alert has a section in docs/runbook.md.
  groups:
    - name: balsa
      interval: 10s
      rules:
        - alert: BalsaNoLeader
          expr: max by (namespace, job) (balsa_has_leader) == 0
          for: 15s
          labels:
            severity: critical
          annotations:
            summary: No member of {{ $labels.job }} knows a leader
            description: Writes and linearizable reads wait or fail. A majority of the voters is down, or cannot reach each other.
            runbook: docs/runbook.md#balsanoleader
        - alert: BalsaNotScraped
          expr: |-
            max by (namespace, job) (max_over_time(balsa_has_leader[1d]))
            unless max by (namespace, job) (balsa_has_leader)
            or absent(max_over_time(balsa_has_leader[1d]))
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: No node of {{ with $labels.job }}{{ . }}{{ else }}Balsa{{ end }} is scraped
            description: All of its Pods are gone, or Prometheus cannot reach them. Until this is fixed, no other alert can fire.
            runbook: docs/runbook.md#balsanotscraped
        - alert: BalsaQuorumAtRisk
          expr: |-
            max by (namespace, job) (
              balsa_voters_answering
              and balsa_voters_answering > 0
              and balsa_voters_answering < balsa_voters
              and balsa_voters_answering <= floor(balsa_voters / 2) + 1
            ) > 0
          for: 30s
          labels:
            severity: critical
          annotations:
            summary: "{{ $labels.job }} has only {{ $value }} voters left; if one more fails, the quorum is lost"
            description: The cluster works, but cannot lose another member.
            runbook: docs/runbook.md#balsaquorumatrisk
        - alert: BalsaMemberDown
          expr: max by (namespace, job) (balsa_members_silent) > 0
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: "{{ $value }} members of {{ $labels.job }} do not answer the leader"
            description: Their processes have ended or hang, or the leader cannot reach them.
            runbook: docs/runbook.md#balsamemberdown
        - alert: BalsaMemberLags
          expr: max by (namespace, job, slot) (balsa_peer_lag_entries) > 10000
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: The member at slot {{ $labels.slot }} of {{ $labels.job }} is {{ $value }} entries behind
            description: It cannot keep up, or is still catching up from a snapshot.
            runbook: docs/runbook.md#balsamemberlags
        - alert: BalsaFsyncSlow
          expr: histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(balsa_log_fsync_duration_seconds_bucket[5m]))) > 0.1
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to make a write durable
            description: Each write waits for the disks of a majority. If the leader's disk is slow, all writes are slow.
            runbook: docs/runbook.md#balsafsyncslow
        - alert: BalsaDiskFilling
          expr: |-
            (
              balsa_disk_available_bytes < 2 * balsa_disk_headroom_bytes
              or predict_linear(balsa_disk_available_bytes[6h], 86400) < balsa_disk_headroom_bytes
              and balsa_disk_available_bytes offset 1h
            )
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: The disk of {{ $labels.instance }} is full, or will be within a day
            description: If the disks of a majority have less free space than their headroom, writes that need space are refused. Reads and deletes still work.
            runbook: docs/runbook.md#balsadiskfilling
        - alert: BalsaKeyNotRead
          expr: max by (namespace, job, instance) (balsa_cluster_key_unusable) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.instance }} cannot use its file with the cluster key"
            description: It goes on with the key that it had. A new key reaches it only when this is repaired.
            runbook: docs/runbook.md#balsakeynotread
        - alert: BalsaCertificateNotRead
          expr: max by (namespace, job, instance) (balsa_certificates_unusable) > 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.instance }} cannot use its files with certificates"
            description: It goes on with those that it had, and would not start again.
            runbook: docs/runbook.md#balsacertificatenotread
        - alert: BalsaCertificateEnds
          expr: min by (namespace, job, instance) (balsa_certificate_end_time_seconds > 0) - time() < 14 * 86400
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.instance }} has a certificate that ends within 14 days"
            description: After that, it shows one that the cluster key has signed, which clients may not trust.
            runbook: docs/runbook.md#balsacertificateends
        - alert: BalsaFrequentElections
          expr: max by (namespace, job) (increase(balsa_leader_changes_total[15m])) > 5
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: "{{ $labels.job }} changed its leader {{ $value | humanize }} times within 15 minutes"
            description: Each change delays writes for a moment. Typical causes are slow disks, overloaded CPUs and bad network links.
            runbook: docs/runbook.md#balsafrequentelections
        - alert: BalsaDigestMismatch
          expr: |-
            max by (namespace, job) (
              max by (namespace, job, every) (balsa_digest) != min by (namespace, job, every) (balsa_digest)
              and max by (namespace, job, every) (balsa_digest_index) == min by (namespace, job, every) (balsa_digest_index)
              and min by (namespace, job, every) (balsa_digest_index) > 0
            )
          for: 20s
          labels:
            severity: critical
          annotations:
            summary: Members of {{ $labels.job }} hold different states at the same index
            description: This must never happen. Before you do anything else, find out which members agree.
            runbook: docs/runbook.md#balsadigestmismatch
  

---
# Source: balsa/templates/metrics.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: store
  namespace: golden
  labels:
    app.kubernetes.io/name: balsa
    app.kubernetes.io/instance: balsa
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: balsa-0.1.0
    release: prometheus
spec:
  # The headless Service: members that are not ready are the ones to look at. Two Services select the Pods; one is scraped.
  selector:
    matchLabels:
      app.kubernetes.io/name: balsa
      app.kubernetes.io/instance: balsa
      app.kubernetes.io/component: node
    matchExpressions:
      - key: balsa.kv/scrape
        operator: In
        values: ["true"]
  endpoints:
    - port: client
      path: /metrics
      interval: 5s
