# A fleet of the previous release keeps its data, addresses and placement under this operator, and
# returns from the bucket.
use_release previous
use_clusters --set "$(single_members main),$(single_members second)" \
    --set clusters.second.backup.url=s3://backups/second,clusters.second.backup.credentialsSecret=s3 \
    --set clusters.second.settings.backup-interval=2s
tenants=(stayed moved)
for tenant in "${tenants[@]}"; do new_tenant "$tenant"; done
order_move moved second
await_phase Moved
eventually is_in moved second

placement() { field '[.items[].status | {cluster, tenantName}]' tenants -n apps; }
endpoints() { field '[.items[].data.endpoint]' secret "${tenants[@]}" -n apps; }
resources() { field '[.items[] | [.metadata.name, .spec.clusterIP // .spec.volumeName]]' services,pvc; }
before=$(placement && endpoints) resources_before=$(resources)
# `has_key` uses the addresses and certificates that the previous release has issued.
check_tenants() {
    for tenant in "${tenants[@]}"; do
        eventually is_ready tenant "$tenant" -n apps
        eventually has_key "$tenant"
    done
    diff <(echo "$before") <(placement && endpoints)
}

use_release current
apply_crds
configure
await_image 0.3.0
check_tenants
diff <(echo "$resources_before") <(resources)

for cluster in main second; do await_condition Recoverable True "$cluster"; done
prints apps/stayed on main-0 tenant get "$(name_of stayed)"
prints apps/moved on second-0 tenant get "$(name_of moved)"
for tenant in "${tenants[@]}"; do as "$tenant" put upgraded yes; done
eventually is_backed_up stayed
eventually prints 'with 2 keys' on second-0 backup verify --tenant="$(name_of moved)" \
    --backup-url=s3://backups/second --backup-key-file=/etc/holdfast/backup.key

destroy_kubernetes
prepare_namespaces
configure --set-json 'clusters.main.restore={},clusters.second.restore={}'
for tenant in "${tenants[@]}"; do order_tenant "$tenant"; done
commands_of "$recovery_page" | grep adopt-into | type_commands
wait_for_clusters
check_tenants
for tenant in "${tenants[@]}"; do prints yes as "$tenant" get upgraded; done
