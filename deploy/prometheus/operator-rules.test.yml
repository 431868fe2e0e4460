# Tests of the operator's alerts, which `deploy/prometheus/check` runs with promtool.
rule_files: [../helm/holdfast/files/operator-rules.yml]

tests:
  - name: a healthy fleet with a restart and with moves raises no alert
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_leader{namespace="holdfast", instance="a"}', values: 1x60}
      - {series: 'holdfast_operator_leader{namespace="holdfast", instance="b"}', values: 0x60}
      - series: holdfast_operator_objects{namespace="holdfast", kind="Tenant", status="True", reason="Serving"}
        values: 200x60
      - series: holdfast_operator_objects{namespace="holdfast", kind="HoldfastCluster", status="False", reason="Upgrading"}
        values: 1x10 stale
      - series: holdfast_operator_objects{namespace="holdfast", kind="TenantMove", status="False", reason="Copying"}
        values: 1x60
      - series: holdfast_operator_objects{namespace="holdfast", kind="TenantMove", status="False", reason="Aborted"}
        values: 1x60
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: an object stays unready while its reason changes
    interval: 1m
    input_series:
      - series: holdfast_operator_objects{namespace="holdfast", kind="Tenant", status="Unknown", reason="Unknown"}
        values: 1x9 stale
      - series: holdfast_operator_objects{namespace="holdfast", kind="Tenant", status="False", reason="Unplaceable"}
        values: _x10 1x10
    alert_rule_test:
      - {alertname: HoldfastObjectNotReady, eval_time: 14m, exp_alerts: []}
      - alertname: HoldfastObjectNotReady
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cause: not_ready, kind: Tenant}
            exp_annotations:
              summary: A Tenant is not ready.
              description: Objects of this kind have been waiting for 15 minutes. Their conditions say why.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastobjectnotready

  - name: no replica is elected
    interval: 1m
    input_series:
      - {series: 'holdfast_operator_leader{namespace="holdfast"}', values: 0x20}
    alert_rule_test:
      - alertname: HoldfastOperatorNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, cause: no_leader}
            exp_annotations:
              summary: No replica of Holdfast's operator runs the controllers.
              description: Tenants are served, but no certificate is renewed and no member is replaced.
              runbook_url: https://holdfast.example/docs/operations/runbooks.md#holdfastoperatornoleader
