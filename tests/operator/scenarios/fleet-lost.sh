# The page's five commands bring a destroyed fleet back, with a Tenant that is newer than the keyring.
use_clusters --set clusters.second.members=1
new_tenant shop
apply Tenant apps cache 'clusterSelector: {matchLabels: {name: second}}'
await_tenant cache
await_condition Recoverable True
await_condition Recoverable 'False NoBackup' second
ns=other new_tenant late
has_late_backup() { prints 'with 1 keys' backups verify --tenant="$(field .status.tenantName tenant late -n other)"; }
eventually has_late_backup
has_current_keyring() { [[ -z $(k get jobs -o name) ]]; }
# The operator looks at the keyring every 10 s.
sleep 15
eventually has_current_keyring

manifests namespace/{holdfast,apps,other} secret/s3 >namespaces.yaml
manifests tenants -A >tenants.yaml
helm get values holdfast -n holdfast -o yaml >holdfast.yaml
cp "$work/recovery-secret" .
destroy_kubernetes

commands_of "$recovery_page" | sed '/adopt-into/q' | type_commands
(($(wc -l <commands.sh) <= 5))
within 400 is_healthy main

# The cluster without a backup, and its Tenant, start empty only with a consent.
reports VolumesMissing hfc second
reports WaitingForCluster tenant cache -n apps
condition hfc second | cut -d'`' -f2 | bash -ex
wait_for_clusters

# These use the addresses and certificates from before the disaster.
eventually has_key shop
eventually has_key late
eventually is_ready tenant shop -n apps
eventually is_ready tenant late -n other
await_condition Recoverable True
