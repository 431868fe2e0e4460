# Two empty volumes found no second cluster, even in a new installation. A restore brings the data back.
use_cluster
new_tenant shop
eventually is_backed_up shop
timeline=$(backups list | awk '$1 == "timeline" { print $2 }')
cas=$(field .data secret holdfast-ca)

helm uninstall holdfast -n holdfast
has_key shop
# Of the cluster, only volumes and keys remain. Even the record of its founding is lost.
k wait pods -l app.kubernetes.io/name=holdfast-operator --for=delete --timeout=2m
k patch hfc main --type=merge -p '{"metadata": {"finalizers": null}}'
k delete hfc/main statefulset/main configmap/main-bootstrap --cascade=foreground
lose_volumes main-1 main-2
# The survivor cannot start, while the other two can reach each other.
chmod 0 "$(volume data-main-0)/data"
configure
reports NoQuorum hfc main
for pod in main-1 main-2; do eventually container "$pod"; done
refuses_writes() { not on main-1 put a b --command-timeout=1s && not on main-2 put a b --command-timeout=1s; }
throughout 15 refuses_writes
# Those writes also fail if a member is only slow. Its log shows whether it has founded a cluster.
has_not_served() {
    local log
    log=$(k logs "$1") && [[ $log == *'"level"'* && $log != *'ready to serve client requests'* ]]
}
for pod in main-1 main-2; do eventually has_not_served "$pod"; done

# The operator does not force the survivor either.
chmod 0700 "$(volume data-main-0)/data"
k delete pod main-0
eventually prints '^0$' metric main-0 etcd_server_has_leader
has_no_quorum() { not on main-0 put a b --command-timeout=1s && prints '^0$' metric main-0 etcd_server_has_leader; }
throughout 10 has_no_quorum
reports 'NoQuorum.*never forces one.*Lost quorum' hfc main
[[ $(field .data secret holdfast-ca) == "$cas" ]]

configure --set-string "clusters.main.restore.timeline=$timeline"
await_condition Restorable 'True'
k delete pvc -l holdfast.io/cluster=main,holdfast.io/volume=data --wait=false
reports RestorePending hfc main
k delete pods -l holdfast.io/cluster=main
wait_for_clusters
eventually has_key shop
eventually is_ready tenant shop -n apps
