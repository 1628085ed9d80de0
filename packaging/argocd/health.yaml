# Health checks for Headwater's nine kinds, as a patch for Argo CD's ConfigMap:
#
#   kubectl patch configmap argocd-cm -n argocd --type=merge --patch-file packaging/argocd/health.yaml
#
# The script needs none of Lua's optional libraries.
data:
  resource.customizations.health.headwater.dev_StreamCluster: &health |
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end

    local function holds(type)
      return conditions[type] ~= nil and conditions[type].status == "True"
    end

    local function because(type, reason)
      return conditions[type] ~= nil and conditions[type].reason == reason
    end

    local function health(state, type)
      local message = conditions[type].reason
      if (conditions[type].message or "") ~= "" then
        message = message .. ": " .. conditions[type].message
      end
      return {status = state, message = message}
    end

    local current = status.observedGeneration == obj.metadata.generation and conditions.Ready ~= nil
    for _, type in ipairs({"DataLost", "Stalled"}) do
      if current and holds(type) then
        return health("Degraded", type)
      end
    end
    -- The operator retries, so one failed call must not fail a sync.
    if holds("ReconcileFailed") then
      return health("Progressing", "ReconcileFailed")
    end
    if not current then
      return {status = "Progressing", message = "the operator has yet to see this spec"}
    end
    if because("Ready", "Suspended") or because("Ready", "Paused") or because("Ready", "Stopped") then
      return health("Suspended", "Ready")
    end
    -- A pause does not hide an outage.
    if not holds("Ready") then
      return health("Progressing", "Ready")
    end
    for _, type in ipairs({"Reconciling", "RolloutComplete"}) do
      if because(type, "Paused") then
        return health("Suspended", type)
      end
    end
    if status.rollout ~= nil and status.rollout.pausedBy ~= nil then
      return {status = "Suspended", message = "rolling restarts are paused by " .. status.rollout.pausedBy}
    end
    -- A schedule is Ready before its first run, and no sync should wait for a run.
    if holds("Reconciling") and obj.kind ~= "Backup" then
      return health("Progressing", "Reconciling")
    end
    -- The window may be days away, and the cluster serves meanwhile.
    if because("RolloutComplete", "OutsideWindow") then
      return health("Healthy", "RolloutComplete")
    end
    return health("Healthy", "Ready")
  resource.customizations.health.headwater.dev_Stream: *health
  resource.customizations.health.headwater.dev_Consumer: *health
  resource.customizations.health.headwater.dev_KeyValue: *health
  resource.customizations.health.headwater.dev_ObjectStore: *health
  resource.customizations.health.headwater.dev_Account: *health
  resource.customizations.health.headwater.dev_User: *health
  resource.customizations.health.headwater.dev_Backup: *health
  resource.customizations.health.headwater.dev_Restore: *health
