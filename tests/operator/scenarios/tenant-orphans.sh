# The Tenants of a namespace that is pruned and created again wait for a decision.
use_cluster
declare_tenants() {
    { object Tenant apps kept '' && object Tenant apps dropped '' && object Tenant other far ''; } | kubectl apply -f -
}
prune() {
    kubectl delete namespace apps other --timeout=3m
    add_namespace apps
    add_namespace other
    declare_tenants
    waits_for PredecessorFound kept
}
declare_tenants
for tenant in kept dropped; do await_tenant "$tenant"; done
ns=other await_tenant far
for tenant in kept dropped far; do as "$tenant" put owner "of-$tenant"; done
prune
refuses NotFound k -n apps get secret kept

# The author can start empty, but cannot adopt.
k -n apps annotate tenant kept "holdfast.io/adopt=$(field '.status.predecessors[0]' tenant kept -n apps)"
reports 'PredecessorFound.*adopt-' tenant kept -n apps
eventually advice rebind-to dropped
rebind=$(advice rebind-to dropped)
follow_advice start-empty dropped
await_tenant dropped
is_empty dropped
[[ $(<dropped/endpoint) == https://tenant--apps--dropped.holdfast.svc:2379 ]]

# One consent covers all namespaces.
kubectl annotate namespace holdfast holdfast.io/adopt-into="$(kubectl get namespaces -o jsonpath='{..uid}')"
await_tenant kept
has_key kept
ns=other await_tenant far
has_key far

# The decision to start empty can be undone.
empty=$(name_of dropped)
bash -exc "$rebind"
follow_advice adopt= dropped
await_tenant dropped
has_key dropped
on main-0 tenant get "$empty"

# Consents and choices that are left in Git decide nothing the next time.
exported tenant dropped -n apps >dropped.json
prune
k -n apps delete tenant dropped
kubectl create -f dropped.json
waits_for PredecessorFound dropped

# No consent for all covers a tenant that the namespace in between has not adopted.
eventually field 'all(.items[]; .data["binding.json"] | @base64d | fromjson | .nextNamespaceUid)' secrets -l holdfast.io/binding
prune
kubectl annotate --overwrite namespace holdfast holdfast.io/adopt-into="$(kubectl get namespaces -o jsonpath='{..uid}')"
throughout 10 waits_for PredecessorFound kept
