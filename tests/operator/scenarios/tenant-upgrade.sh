# A tenant of the previous release keeps its address. Until the upgrade is finalized, its Tenant waits
# for a lost binding. Afterwards, the binding returns from the cluster.
tested=$release
use_release previous
use_cluster --set "$(single_members main)"
apply Tenant apps shop ''
await_tenant shop
as shop put owner of-shop
name=$(name_of shop)
exported secrets -l holdfast.io/binding >binding.json
use_release "$tested"
apply_crds
configure --set clusters.main.image=registry.example/holdfast:previous

lose_objects() {
    stop_operator
    vanish tenant shop -n apps
    k delete secrets,services -l holdfast.io/tenant
    k -n apps delete secrets --all
    apply Tenant apps shop ''
    start_operator
}
is_unchanged() {
    await_tenant shop
    has_key shop
    [[ $(<shop/endpoint) == "https://$name.holdfast.svc:2379" ]]
    field '.status.quota == "1Gi"' tenant shop -n apps
}
lose_objects
waits_for BindingMissing shop
kubectl create -f binding.json
is_unchanged

configure --set clusters.main.upgrade.finalizeLevel=2
within 400 prints apps/shop on main-0 tenant get "$name"
lose_objects
is_unchanged
