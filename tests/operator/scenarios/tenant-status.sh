# Conditions say what is true, and a silent cluster holds up only its own Tenants.
use_clusters "${one_member[@]}" --set clusters.second.members=1,clusters.main.settings.backup-interval=30s
new_tenant old
eventually is_backed_up old
await_condition Recoverable True
as old put owner again

echo '== A new binding is not recoverable before it is in the backup.'
# The next upload is then 30 s away.
eventually is_backed_up old
order_tenant shop
await_condition Recoverable 'False BindingsPending'
await_condition Recoverable True

echo '== An unfinished import.'
await_tenant shop
as shop migrate start --accept-missing-users --from "$(<old/endpoint)" \
    --from-cacert old/ca.crt --from-cert old/tls.crt --from-key old/tls.key &
reports 'NotServing.*import' tenant shop -n apps

echo '== A silent cluster with a tenant, and one that never starts.'
apply Tenant apps far 'clusterSelector: {matchLabels: {name: second}}'
await_tenant far
apply HoldfastCluster holdfast third 'members: 3, storage: {storageClassName: absent}, pod: {distinctNodes: false}'
await_condition Spread 'False Unscheduled.*(PersistentVolumeClaim|volume)' third
not prints distinctNodes field .status.conditions hfc third
eventually field '.status.tenants == 1' hfc second
cut_off second-0 2379
await_condition Available False second
stop_operator
start_operator
new_tenant next

echo '== Without the binding, the silent cluster may have the data.'
stop_operator
k delete secrets -l "holdfast.io/tenant=$(name_of far)"
start_operator
order_tenant last
waits_for WaitingForCluster last
heal
await_tenant last
