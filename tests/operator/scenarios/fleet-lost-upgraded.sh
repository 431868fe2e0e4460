# A fleet of the previous release runs on without a recovery secret, and is recoverable with one.
use_release previous
use_cluster "${one_member[@]}"
k delete secret holdfast-recovery
new_tenant shop
use_release current
apply_crds
configure
await_condition Finalized 'False Reversible'
await_condition Recoverable 'False NoRecoverySecret'
k create secret generic holdfast-recovery --from-file=secret="$work/recovery-secret"
await_condition Recoverable True
eventually prints apps/shop on main-0 tenant get "$(name_of shop)"
as shop put owner of-shop
eventually is_backed_up shop

destroy_kubernetes
prepare_namespaces
# A cluster without a backup comes first, and must not get new CAs.
scenario_flags=("${one_member[@]}" --set clusters.second.members=1)
configure --set clusters.main=null
reports 'FleetCAsMissing.*no cluster with a backup' hfc second
configure --set-json 'clusters.main.restore={}'
order_tenant shop
commands_of "$recovery_page" | grep adopt-into | type_commands
wait_for_clusters
eventually has_key shop
