# Argo CD's health check for BalsaCluster resources. Merge it into Argo CD's configuration:
#   kubectl -n argocd patch configmap argocd-cm --patch-file charts/balsa-operator/argocd/health.yaml
data:
  resource.customizations.health.balsa.kv_BalsaCluster: |
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local ready, stalled = conditions.Ready, conditions.Stalled or {}
    if ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "Waiting for the operator."}
    elseif ready.status == "True" then
      return {status = "Healthy", message = ready.message}
    elseif ready.reason == "Paused" or ready.reason == "Stopped" then
      return {status = "Suspended", message = ready.message}
    elseif stalled.status == "True" then
      return {status = "Degraded", message = ready.message}
    end
    return {status = "Progressing", message = ready.message}
