# The chart refuses wrong values, and the API server accepts what it makes of the others.
render() { helm template holdfast "$chart" -n holdfast -f "$here/values.yaml" "$@"; }
refuses image.repository render --set image.repository=
refuses member render --set member=5
refuses 'needs serviceMonitor' render --set prometheusRule.enabled=true
helm package "$chart"
tar -xzOf holdfast-*.tgz holdfast/files/rules.yml | cmp - "$repository/deploy/prometheus/rules.yml"
kubeadm config validate --config "$repository/deploy/kubernetes/kubeadm.yaml"

use_clusters
monitoring=serviceMonitor.enabled=true,prometheusRule.enabled=true,prometheusRule.runbookUrl=https://wiki.example/
for values in "$monitoring" operator.replicas=2,rbac.aggregate=false,rbac.admissionPolicy=false \
    'imagePullSecrets[0].name=a,operator.nodeSelector.a=b,operator.podSecurityContext.runAsUser=null' \
    "image.digest=sha256:$(printf '0%.0s' {1..64})"; do
    helm lint --strict "$chart" -f "$here/values.yaml" --set "$values"
    render --set "$values" | kubectl apply --server-side --force-conflicts --dry-run=server --warnings-as-errors -f -
done
helm get notes holdfast -n holdfast | grep '^  kubectl' | bash -ex

configure --set "$monitoring"
field '[.spec.groups[].rules[] | select(.alert)]
    | ([.[].expr | scan("job *[=!]~?\"[^\"]*")] | unique) == ["job=\"holdfast/main"]
      and all(.annotations.runbook_url | values | startswith("https://wiki.example/"))' prometheusrule holdfast-main
prints 'absent.holdfast_operator_leader' field '.spec.groups[].rules[].expr' prometheusrule holdfast
eventually prints 'holdfast_operator_leader 1' curl -fsS "http://$(address "$(operator_pod)"):8080/metrics"
prints 1 metric main-0 etcd_server_has_leader
refuses 404 curl -fsS "http://$(address main-0):2381/v3/kv/range" -d '{"key":"AA=="}'
refuses curl: curl -sS --insecure "$(url main)/version"
eventually field '.status.disruptionsAllowed == 1' poddisruptionbudget main
