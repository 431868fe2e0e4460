# Finished TenantMoves do not run again, and the operator follows a tenant that has lost its cluster.
use_clusters --set "$(single_members main),$(single_members second)"
new_tenant shop
name=$(name_of shop)
exported secrets -l holdfast.io/binding >binding.json
order_move shop second
await_phase Moved
exported "$move" >there.json
there=$move
order_move shop main
await_phase Moved

stop_operator
vanish "$there" "$move"
kubectl replace --force -f binding.json
kubectl create -f there.json
# The extra route of a move returns, too.
exported endpointslices -l kubernetes.io/service-name=second |
    jq --arg name "$name" '.metadata = {name: "\($name)-source", labels: {"holdfast.io/tenant": $name,
        "kubernetes.io/service-name": "tenant--apps--shop", "endpointslice.kubernetes.io/managed-by": "holdfast-operator"}}' |
    k create -f -
start_operator
move=$there await_phase 'Moved|Aborted'
prints 'has run before' condition "$there"
via=$(url main) has_key shop
eventually refuses NotFound k get endpointslice "$name-source"

echo '== A move continues without its binding.'
order_move shop second 'hold: true'
await_phase Following
stop_operator
k delete -f binding.json
start_operator
change 'hold: false' "$move"
await_phase Moved
eventually is_in shop second

echo '== The target is lost.'
stop_operator
vanish hfc second
k delete statefulset second --cascade=foreground --ignore-not-found
start_operator
reports ClusterMissing tenant shop -n apps
order_tenant new
reports 'WaitingForCluster.*second.*does not exist' tenant new -n apps
on main-0 tenant move "$name" --abort --force --command-timeout=1m
eventually is_in shop main
await_tenant shop
as shop put owner of-main

echo '== The target returns with a second copy.'
configure
reports 'TenantDuplicated.*main and second' tenant shop -n apps
has_key shop main
on second-0 tenant delete "$name" --force
await_tenant shop
has_key shop main
await_tenant new
