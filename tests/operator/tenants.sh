# Objects that vanish and return, and the decisions that Tenants then wait for.

# For scenarios in which the members play no part.
single_members() { printf 'clusters.%s.members=1,clusters.%s.pod.shutdownDelaySeconds=1' "$1" "$1"; }

# exported OBJECT…: prints objects as a backup tool restores them, without status and UID.
exported() {
    field '(.items // [.])[] | del(.status, .spec.clusterIP, .spec.clusterIPs)
        | .metadata |= {name, namespace, labels, annotations, ownerReferences}' "$@"
}
# vanish OBJECT…: deletes objects without their finalizers. The operator must be down.
vanish() {
    k patch "$@" --type=merge -p '{"metadata": {"finalizers": null}}'
    k delete "$@" --ignore-not-found
}
# Unlike `kill_operator`, this releases the Lease.
stop_operator() {
    k scale deployment/holdfast-operator --replicas=0
    eventually field '.items == []' pods -l app.kubernetes.io/name=holdfast-operator
}

# waits_for REASON TENANT: like `reports`, but fails at once if the Tenant is served instead.
waits_for() {
    eventually prints "^(True|False $1)" condition tenant "$2" -n "${ns:-apps}"
    prints "^False $1" condition tenant "$2" -n "${ns:-apps}"
}
# follow_advice REGEX TENANT: waits until the Tenant's condition has such a command, and runs it.
follow_advice() {
    eventually advice "$@"
    advice "$@" | bash -ex
}
advice() { condition tenant "$2" -n "${ns:-apps}" | tr '`' '\n' | grep -E "^kubectl .*$1"; }
# is_empty TENANT
is_empty() { prints '^$' as "$1" get owner; }
