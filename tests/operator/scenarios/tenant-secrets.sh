# The Secrets work in each format, as their consumers use them.
use_cluster
new_tenant plain
k -n apps delete secret plain
eventually fetch plain
has_key plain
change 'secret: {name: renamed}' tenant plain -n apps
eventually fetch renamed
eventually refuses NotFound k -n apps get secret plain

order_tenant capi 'secret: {name: web, format: ClusterAPI}'
eventually is_ready tenant capi -n apps
client=web-apiserver-etcd-client
fetch "$client"
# Even its last third outlasts a machine of one year.
prints 'will not expire' openssl x509 -checkend $((3 * 366 * 86400)) -noout -in "$client/tls.crt"
fetch web-etcd
cp web-etcd/tls.crt "$client/ca.crt"
eventually as "$client" put /registry/a b
as "$client" compaction 2
refuses 'permission denied' as "$client" user add mallory --no-password
# `clusterctl move` takes an object with this label, unless its owner stays behind.
field '[.items[].metadata.ownerReferences] == [null, null]' secrets -n apps -l clusterctl.cluster.x-k8s.io/move
k -n apps delete tenant capi
refuses NotFound k -n apps get secret "$client"

# Only the platform says what makes a load balancer internal.
change 'service: {tenantTypes: [InternalLoadBalancer]}' hfc main
change 'serviceType: InternalLoadBalancer' tenant plain -n apps
reports ServiceTypeRefused tenant plain -n apps
change 'service: {internalAnnotations: {scheme: internal}}' hfc main
eventually field '.spec.type == "LoadBalancer" and .metadata.annotations.scheme == "internal"' service tenant--apps--plain
change 'serviceType: null' tenant plain -n apps
eventually field '.spec.type == "ClusterIP" and .metadata.annotations.scheme == null' service tenant--apps--plain

# The scenarios kamaji-* use the DataStore.
order_tenant kamaji 'secret: {format: Kamaji}'
reports KamajiMissing tenant kamaji -n apps
install_kamaji_crds
await_tenant kamaji
as kamaji tenant get -w json | jq -e '.limits["auto-compaction-seconds"] == 900'
field .spec.exclusive datastore/tenant--apps--kamaji

# The old CA stays until the DataStore's Secret has the new one.
cp -r kamaji old
k patch "$(k get secrets -l holdfast.io/kamaji -o name)" -p '{"immutable": true}'
change 'clientCA: {generation: 2, minGeneration: 2}' tenant kamaji -n apps
reports KubernetesRequestFailed tenant kamaji -n apps
as old get owner
k delete secrets -l holdfast.io/kamaji
await_tenant kamaji
eventually refuses 'server does not trust the CA' as old get owner

k -n apps delete tenant kamaji
refuses NotFound k get datastore/tenant--apps--kamaji

# Keys that would vanish with a pod are not created, and neither is their tenant.
refuses 'would be lost' on main-0 tenant create by-hand --out /tmp/by-hand
refuses 'tenant not found' on main-0 tenant get by-hand
