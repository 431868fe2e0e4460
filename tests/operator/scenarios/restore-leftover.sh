# A `restore` that was left in the values does not bring its old timeline back at the next disaster.
use_cluster "${one_member[@]}"
put_and_back_up() {
    local revision
    revision=$(on main-0 put state "$1" -w json | grep -Po '"revision": ?\K[0-9]+')
    eventually prints "revision $revision " backups verify
}
# The Secrets return from an export, as in a fleet without a recovery secret.
rebuild() {
    destroy_kubernetes
    prepare_namespaces
    k delete secret holdfast-recovery
    k create -f secrets.json
    configure "$@"
}
put_and_back_up old
restore=(--set-string "clusters.main.restore.timeline=$(backups list | awk '$1 == "timeline" { print $2 }')")
manifests secrets -l app.kubernetes.io/managed-by=holdfast-operator >secrets.json
rebuild "${restore[@]}"
wait_for_clusters
put_and_back_up new

rebuild "${restore[@]}"
eventually prints '^True|RestoreOutdated' condition hfc main
if is_ready hfc main; then fail "the cluster was restored to: $(on main-0 get state)"; fi
# Without `restore`, no empty cluster is founded beside the backup.
configure
reports BackupNotEmpty hfc main
refuses NotFound k get statefulset main
configure --set-json 'clusters.main.restore={}'
wait_for_clusters
prints new on main-0 get state
