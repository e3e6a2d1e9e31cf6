# Installs the chart on a kind cluster, and runs its failover test.
name: kind

on:
  push:
    branches: [main]
  pull_request:
    paths: [charts/**, deploy/**, node/src/kubernetes/**, .dockerignore, .github/workflows/kind.yml]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - uses: azure/setup-helm@v5
      - uses: helm/kind-action@v1
        with:
          install_only: true # deploy/kind-up creates the cluster
      - run: deploy/kind-up
      - run: helm --kube-context kind-balsa --namespace balsa test balsa --logs --timeout 10m
      - name: Collect the cluster's logs
        if: failure()
        run: |
          kind export logs --name balsa kind-logs
          kubectl --context kind-balsa --namespace balsa describe pods
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: kind-logs
          path: kind-logs
