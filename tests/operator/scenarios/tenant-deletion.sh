# A retained tenant can be restored from and taken back. `Delete` removes it.
use_cluster
new_tenant shop
name=$(name_of shop)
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
eventually refuses 'tenant not found' on main-0 tenant get "$name"
refuses NotFound k get service "$name"
order_tenant shop
await_tenant shop
prints '^$' as shop get owner
