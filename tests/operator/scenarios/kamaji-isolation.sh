# A control plane can name only the DataStores of its own namespace's Tenants, and foreign ones.
use_cluster "${one_member[@]}"
use_kamaji
replicas=0
kamaji_tenant shop Delete
kamaji_tenant with.dot Delete
add_namespace apps--shop
try() { control_plane "$@" | kubectl create --dry-run=server -f -; }
denied="another namespace's Tenant"

for store in tenant--apps--shop "$(data_store_of with.dot)"; do
    override="dataStoreOverrides: [{resource: /events, dataStore: $store}]"
    try own "$store" "$override"
    for thief in other apps--shop; do
        ns=$thief refuses "$denied" try thief "$store" 'dataStoreUsername: root'
        ns=$thief refuses "$denied" try thief etcd "$override"
    done
done
ns=other refuses "$denied" try thief etcd 'dataStoreOverrides: [{resource: /events, dataStore: tenant--apps--later}]'
ns=apps--shop refuses "$denied" try thief etcd 'dataStoreOverrides: [{resource: /events, dataStore: tenant--apps--shop--later}]'

echo '== Nor can an existing control plane change to one, or claim to migrate from one.'
ns=other add_control_plane thief etcd
for store in tenant--apps--shop "$(data_store_of with.dot)"; do
    refuses "$denied" change "dataStore: $store" tcp thief -n other
    refuses "$denied" k -n other patch tcp thief --subresource=status --type=merge -p "status: {storage: {dataStoreName: $store}}"
done

echo '== A shortened name that was taken in advance gets no DataStore.'
store=tenant--$(printf apps/next.one | sha256sum | cut -c-32)
change "dataStoreOverrides: [{resource: /events, dataStore: $store}]" tcp thief -n other
apply Tenant apps next.one 'secret: {format: Kamaji}'
reports 'DataStoreConflict.* other/thief' tenant next.one -n apps
refuses NotFound k get datastore "$store"
k -n other delete tcp thief --timeout=3m
eventually is_ready tenant next.one -n apps

echo '== A control plane from before the policy is reported, and can be deleted.'
kubectl delete validatingadmissionpolicybindings holdfast-kamaji-{names,services}
ns=other eventually try early tenant--apps--shop
ns=other add_control_plane early tenant--apps--shop
configure
ns=other eventually refuses "$denied" try late tenant--apps--shop
reports 'DataStoreConflict.* other/early' tenant shop -n apps
k -n other delete tcp early --timeout=3m
eventually is_ready tenant shop -n apps
