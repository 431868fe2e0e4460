# A watcher that is never restarted follows its control plane from etcd into a tenant, and through a
# rollback.
use_cluster
use_kamaji
add_control_plane shop etcd
kamaji_tenant shop Retain
await_control_plane shop etcd
start_informer shop
# The copy has one revision for each key, so the revision must be far above their number.
jq -nr 'range(5000) | "url https://10.77.0.1:3379/v3/kv/put\ndata {\"key\":\"IQ==\"}\ncacert etcd.crt\ncert etcd.crt\nkey etcd.key\nnext"' |
    sed '$d' | curl -sS --config - >/dev/null
write_config_maps shop first 20
eventually informer_agrees shop

echo '== The migration from etcd.'
change "dataStore: $(data_store_of shop)" tcp shop -n apps
await_migration shop "$(data_store_of shop)"
eventually write_config_maps shop second 20
inside shop delete configmap first-0
eventually informer_agrees shop

echo '== The rollback.'
sleep 1 && at=$(date -u +%FT%TZ) && sleep 1
write_config_maps shop third 20
inside shop delete configmap first-1
eventually informer_agrees shop
apply TenantRollback apps undo "tenant: shop, at: '$at'"
eventually is_ready tenantrollback undo -n apps
eventually inside shop get configmap first-1
eventually refuses NotFound inside shop get configmap third-0
eventually write_config_maps shop fourth 20
eventually informer_agrees shop
not grep third cached
