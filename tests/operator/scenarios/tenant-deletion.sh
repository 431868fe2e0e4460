# A retained tenant can be restored from and taken back. `Delete` removes it after a grace period.
use_cluster
new_tenant shop
name=$(name_of shop)
exported secrets -l holdfast.io/binding >binding.json
eventually is_backed_up shop
# A point in time is a whole second, which must lie between the two writes.
second=$((EPOCHSECONDS + 1))
has_passed() { ((EPOCHSECONDS > second + 1)); }
eventually has_passed
as shop put owner of-later
eventually is_backed_up shop

change 'deletionPolicy: null' tenant shop -n apps
k -n apps delete tenant shop
has_key shop later
order_tenant newest 'restoreFrom: {tenant: shop}'
order_tenant earlier "restoreFrom: {tenant: shop, at: '$(date -ud "@$second" +%FT%TZ)'}"
await_tenant newest
has_key newest later
await_tenant earlier
has_key earlier shop

order_tenant shop
await_tenant shop
has_key shop later
k -n apps delete tenant shop
prints deleted on main-0 tenant get "$name"
refuses NotFound k get service tenant--apps--shop
order_tenant shop
waits_for PredecessorFound shop
# The deleted tenant counts until its data is removed.
eventually field '.status.free.tenants == 997' hfc main
on main-0 tenant delete "$name" --force --grace 0s
eventually field '.status.free.tenants == 998' hfc main
waits_for BindingMissing shop
follow_advice start-empty shop
await_tenant shop
is_empty shop
# The binding of the removed tenant does not displace its successor.
kubectl create -f binding.json
eventually field '.data["binding.json"] | @base64d | fromjson | .isSetAside' -f binding.json
await_tenant shop

# The author cannot undo a deletion by the administrator.
on main-0 tenant delete "$(name_of newest)" --force
follow_advice adopt= newest
reports 'administrator has deleted' tenant newest -n apps

k delete hfc main --wait=false
reports ClusterDeleting tenant shop -n apps
