# The alerts of the operator. The chart replaces the namespace, and deploy/prometheus/check tests them.
groups:
  - name: holdfast-operator
    rules:
      - alert: HoldfastOperatorNoLeader
        expr: absent(holdfast_operator_leader{namespace="holdfast"} == 1)
        for: 10m
        labels: {severity: warning, cause: no_leader}
        annotations:
          summary: No replica of Holdfast's operator runs the controllers.
          description: Tenants are served, but no certificate is renewed and no member is replaced.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastoperatornoleader

      # The sum omits the reason, so that an object that alternates between reasons fires, too. A
      # move may copy for hours, and an aborted one never completes. A rollback concerns only its author.
      - alert: HoldfastObjectNotReady
        expr: >-
          sum by (kind) (holdfast_operator_objects{namespace="holdfast", status!="True",
          reason!~"Copying|Aborted", kind!="TenantRollback"}) > 0
        for: 15m
        labels: {severity: warning, cause: not_ready}
        annotations:
          summary: A {{ $labels.kind }} is not ready.
          description: Objects of this kind have been waiting for 15 minutes. Their conditions say why.
          runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastobjectnotready
