# A drain moves all tenants away, and the cluster takes no new one.
use_clusters
for tenant in red green blue; do
    new_tenant "$tenant"
    change 'clusterSelector: null' tenant "$tenant" -n apps
    eventually is_ready tenant "$tenant" -n apps
done
eventually prints Current k get hfc main
start_checker red
configure --set clusters.main.drain=true
eventually prints 'has a backup' k get tenantmoves -o wide
# Moves are refused until the target's members have restarted with the backup.
backup=clusters.second.backup.url=s3://missing/x,clusters.second.backup.credentialsSecret=s3
configure --set "clusters.main.drain=true,$backup"
# The bucket does not exist.
eventually prints Failing k get hfc second
eventually is_healthy second
for tenant in red green blue; do
    await_route "$tenant" second
    eventually has_key "$tenant"
done
finish_checker drain
order_tenant late
reports draining tenant late -n apps
# The source keeps its copies, because no backup of the target has them, until a tenant is deleted.
name=$(name_of blue)
prints 'state: moved' on main-0 tenant get "$name"
change 'deletionPolicy: Delete' tenant blue -n apps
k -n apps delete tenant blue
lacks_copy() { local all && all=$(on main-0 tenant list) && [[ $all != *"$name"* ]]; }
eventually lacks_copy
