# A tenant keeps its data when its objects are deleted, and return from Git or from an export.
use_cluster
install_kamaji_crds
new_tenant shop 'secret: {format: Kamaji}'
exported secrets -l holdfast.io/binding >bindings.json
# This Tenant is newer than the copy of the Secrets.
eventually is_backed_up shop
order_tenant copy 'restoreFrom: {tenant: shop}'
export_job() { exported jobs -l holdfast.io/tenant >job.json; }
eventually export_job
await_tenant copy
as copy put owner of-copy
have_data() { for tenant in shop copy; do await_tenant "$tenant" && has_key "$tenant" || return; done; }
declare_tenants() {
    order_tenant shop 'secret: {format: Kamaji}'
    order_tenant copy 'restoreFrom: {tenant: shop}'
}

echo '== Only the Tenants return, from Git.'
stop_operator
vanish tenant shop copy -n apps
k delete secrets,services,datastores -l holdfast.io/tenant
k -n apps delete secrets --all
declare_tenants
start_operator
have_data
k get datastore tenant--apps--shop

echo '== The CA is replaced, with an overlap.'
cp -r shop old
trusts() { field ".status.clientCAGenerations == $1" tenant shop -n apps; }
change 'clientCA: {generation: 2}' tenant shop -n apps
eventually trusts '[1, 2]'
await_tenant shop
not cmp -s {old,shop}/tls.crt
has_key old shop
change 'clientCA: {minGeneration: 2}' tenant shop -n apps
eventually trusts '[2]'
eventually refuses 'server does not trust the CA' as old get owner

echo '== Everything returns from an export, with an outdated binding and a finished Job.'
stop_operator
{ exported tenants,secrets -n apps && exported services,datastores -l holdfast.io/tenant; } >all.json
vanish tenant shop copy -n apps
k delete secrets,services,datastores -l holdfast.io/tenant
k -n apps delete secrets --all
jq 'del(.spec.selector, .spec.template.metadata.labels)' job.json | kubectl create -f - -f all.json -f bindings.json
start_operator
eventually field '.items == []' jobs -l holdfast.io/tenant
for tenant in shop copy; do
    eventually field ".metadata.ownerReferences[0].uid == \"$(field .metadata.uid tenant "$tenant" -n apps)\"" secret "$tenant" -n apps
done
have_data
trusts '[2]'

echo '== The outdated binding returns while the operator runs.'
kubectl apply --server-side --force-conflicts -f bindings.json
eventually field '.data["binding.json"] | @base64d | fromjson | .caGeneration == 2' -f bindings.json

echo '== The CRDs are deleted, and with them Tenants of both policies.'
change 'deletionPolicy: Retain' tenant copy -n apps
kubectl delete crd tenants.holdfast.io tenantmoves.holdfast.io --timeout=3m
apply_crds
await_crds
declare_tenants
follow_advice adopt= shop
have_data
trusts '[2]'
