# An object in one namespace cannot adopt, restore, move or read the tenant of another.
use_clusters
new_tenant victim
name=$(name_of victim)
eventually is_backed_up victim

for source in victim "$name"; do
    ns=other order_tenant "from-$source" "restoreFrom: {tenant: $source}"
    reports RestoreSourceNotFound tenant "from-$source" -n other
done
apply TenantMove other theft 'tenant: {namespace: apps, name: victim}, targetCluster: second'
reports WrongNamespace tenantmove theft -n other
apply HoldfastCluster other main 'allowedNamespaces: {}, drain: true'
reports WrongNamespace hfc main -n other
k -n other delete hfc main

# A copy with the same name and metadata gets a tenant of its own, also with a forged status.
field '.metadata |= {name, labels, annotations, namespace: "other"} | .spec.secret.name = "thief"' \
    tenant victim -n apps | kubectl create -f -
eventually is_ready tenant victim -n other
k -n other patch tenant victim --subresource=status --type=merge -p "$(field '{status}' tenant victim -n apps)"
change 'secret: {name: forged}' tenant victim -n other
eventually fetch forged other
via=$(<victim/endpoint) prints '^$' as forged get owner
k -n other delete tenant victim

# A later namespace of the same name does not inherit a retained tenant.
ns=other new_tenant heir
retained=$(field .status.tenantName tenant heir -n other)
change 'deletionPolicy: Retain' tenant heir -n other
kubectl delete namespace other --timeout=3m
add_namespace other
ns=other order_tenant heir
ns=other follow_advice start-empty heir
ns=other await_tenant heir
prints '^$' as heir get owner
on main-0 tenant get "$retained"

k -n other create secret generic taken --from-literal=a=b
ns=other order_tenant taken
reports SecretConflict tenant taken -n other
field '.data | keys == ["a"]' secret taken -n other
operator=--as=system:serviceaccount:holdfast:holdfast-operator
refuses Forbidden k -n other get secrets "$operator"
refuses 'may write only' k -n other create secret generic foreign "$operator"
k -n other delete secret taken
has_key victim
is_in victim main

# Only its own cluster accepts the root certificate that a member has.
fetch main-certificates holdfast
as_root_of_main() {
    holdfastctl --endpoints="$(url "$1")" --cacert=main-certificates/server-ca.crt \
        --cert=main-certificates/root.crt --key=main-certificates/root.key tenant list
}
as_root_of_main main
refuses 'server does not trust the CA' as_root_of_main second
