# An invalid or unplaceable object is refused, or gets a condition that says why.
use_clusters
refuses spec.quota apply Tenant apps wrong 'quota: much'
refuses 'must be 1, 3, 5 or 7' apply HoldfastCluster holdfast wrong 'members: 4'
refuses 'must not be holdfast' apply HoldfastCluster holdfast holdfast ''

check() {
    apply Tenant "$1" "$2" "deletionPolicy: Delete, $3"
    reports "$4" tenant "$2" -n "$1"
    refuses NotFound k -n "$1" get secret "$2"
}
check default foreign '' allowedNamespaces
check apps selective 'clusterSelector: {matchLabels: {name: third}}' clusterSelector
check apps greedy 'limits: {weight: 1000}' 'cannot set the limit weight'
check apps huge 'quota: 1Ti' 'free capacity'
change 'quota: 3Gi' tenant huge -n apps
await_tenant huge

# Each cluster has room for one tenant of this size.
apply Tenant apps large 'deletionPolicy: Delete, quota: 3Gi'
await_tenant large
check apps third 'quota: 3Gi' 'free capacity'
order_move large "$(field .status.cluster tenant huge -n apps)"
reports 'free capacity' "$move"
order_move absent second
reports TenantNotFound "$move"

configure --set clusters.second.settings.force-new-cluster=true
reports 'determined by the operator' hfc second
