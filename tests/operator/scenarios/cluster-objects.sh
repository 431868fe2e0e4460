# Each object of a cluster is deleted, and returns by itself, from the chart, or from an export.
use_cluster --set clusters.main.pod.shutdownDelaySeconds=1
new_tenant shop
identity() { as shop get owner -w json | jq -c '[.header.cluster_id, .kvs]'; }
expected=$(identity) before=$(processes)
is_same() { [[ $(identity) == "$expected" ]]; }
recovers() {
    wait_for_clusters
    eventually is_same
    eventually is_ready tenant shop -n apps
}
# Prints objects as a backup tool restores them: without status, UID and assigned addresses.
export_objects() {
    field '.items[]? // . | del(.status) | .metadata |= {name, labels, annotations}
        | if .spec.clusterIP != "None" then del(.spec.clusterIP, .spec.clusterIPs) else . end' "$@"
}
force_delete() {
    k delete "$@" --wait=false
    k get "$@" --ignore-not-found -o name |
        while read -r name; do k patch "$name" --type=merge -p 'metadata: {finalizers: null}'; done
}
derived=(service/main{,-members,-{0,1,2}-peer} {poddisruptionbudget,networkpolicy}/main configmap/main-bootstrap
    secret/main-certificates lease/holdfast-operator)
mapfile -t keys < <(k get secrets -o name | grep -E '/main-(ca|.*-key)$')
export_objects "${derived[@]}" "${keys[@]}" statefulset/main hfc/main deployment/holdfast-operator >export.json
start_checker shop

echo 'The operator creates derived objects again.'
k delete "${derived[@]}"
k delete statefulset main --cascade=orphan
eventually k get "${derived[@]}" statefulset/main
recovers

echo 'A deleted HoldfastCluster keeps serving, and the chart brings it and the operator back.'
k delete hfc main --wait=false
reports TenantsRemain hfc main
force_delete hfc/main deployment/holdfast-operator
configure
recovers

echo 'All objects return from an export, whose record is of a time with one member.'
k delete deployment holdfast-operator --cascade=foreground
k delete statefulset main --cascade=orphan
force_delete "${derived[@]}" "${keys[@]}" hfc/main
jq 'if .kind == "ConfigMap" then .data.members |= split(",")[0] else . end' export.json | k create -f -
recovers
[[ $(processes) == "$before" ]]

echo 'A deleted claim is reported, and its member is replaced when the pod ends.'
k delete pvc data-main-1 audit-main-1 --wait=false
reports 'ClaimDeleted main-1' hfc main
k delete pod main-1
recovers
has_voters 3

echo 'The workload is deleted, and the claims return from an export, with their volumes.'
export_objects pvc data-main-{0,1,2} | jq 'del(.metadata.annotations["pv.kubernetes.io/bind-completed"])' >claims.json
change 'paused: true' hfc main
reports Paused hfc main
k delete statefulset main --cascade=foreground
k delete -f claims.json
for name in $(jq -r .spec.volumeName claims.json); do kubectl patch pv "$name" -p 'spec: {claimRef: {uid: null}}'; done
k create -f claims.json
change 'paused: false' hfc main
recovers
finish_checker 'deleted objects'
field '.spec.affinity.podAntiAffinity' pod main-0
