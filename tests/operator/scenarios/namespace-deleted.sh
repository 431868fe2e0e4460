# The operator's namespace cannot be deleted. Without that protection, the keys survive its deletion.
use_cluster "${one_member[@]}"
new_tenant shop
eventually is_backed_up shop
protected=$(kubectl delete namespace holdfast --dry-run=server 2>&1 || true)
manifests namespace/holdfast secret/s3 >namespace.json
configure --set rbac.admissionPolicy=false
eventually kubectl delete namespace holdfast --wait=false
eventually refuses NotFound k get pvc data-main-0
eventually refuses NotFound k get secret main-certificates
k get secrets holdfast-ca main-backup-key
prints 'uninstall the chart first' echo "$protected"
prints ^False condition tenant shop -n apps

commands_of "$recovery_page" | sed '1,/adopt-into/d' | type_commands
kubectl wait namespace/holdfast --for=delete --timeout=5m
k create -f namespace.json -f holdfast-secrets.json
configure --set-json 'clusters.main.restore={}'
wait_for_clusters
eventually has_key shop
eventually is_ready tenant shop -n apps
await_condition Recoverable 'False NoRecoverySecret'
