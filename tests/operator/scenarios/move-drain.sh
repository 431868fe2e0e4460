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
configure --set clusters.main.drain=true,clusters.second.backup.url=s3://missing/x,clusters.second.backup.credentialsSecret=s3
for tenant in red green blue; do
    await_route "$tenant" second
    eventually has_key "$tenant"
done
finish_checker drain
order_tenant late
reports draining tenant late -n apps
# The bucket does not exist.
eventually prints Failing k get hfc second
