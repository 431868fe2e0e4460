# A tenant of the previous release keeps its address and quota. Its lost binding returns from the
# cluster, whose members still run that release.
tested=$release
use_release previous
use_cluster --set "$(single_members main)"
apply Tenant apps shop ''
await_tenant shop
as shop put owner of-shop
endpoint=$(<shop/endpoint) quota=$(field .status.quota tenant shop -n apps)
use_release "$tested"
apply_crds
# With the previous operator's limit of connections, the member need not restart.
configure --set clusters.main.image=registry.example/holdfast:previous,clusters.main.settings.max-connections=13500

stop_operator
vanish tenant shop -n apps
k delete secrets,services -l holdfast.io/tenant
k -n apps delete secrets --all
apply Tenant apps shop ''
start_operator

await_tenant shop
has_key shop
[[ $(<shop/endpoint) == "$endpoint" ]]
field ".status.quota == \"$quota\"" tenant shop -n apps
