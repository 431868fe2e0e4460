# Namespaces, Tenants and control planes are deleted in each order, and `Retain` keeps the keys.
use_cluster "${one_member[@]}"
use_kamaji
replicas=0
# plane NAME POLICY: a namespace, a Tenant and a control plane of this name, which has one key.
plane() {
    ns=$1
    add_namespace "$1"
    kamaji_tenant "$1" "$2"
    as "$1" put "/$1_$1/object" kept
    add_control_plane "$1" "$(data_store_of "$1")"
}
is_kept() { prints 'kept$' as "$1" get "/$1_$1/object"; }
is_gone() { within 300 refuses NotFound k get "$@"; }
is_cleaned_up() {
    is_gone namespace "$1"
    is_gone datastore "tenant--$1--$1"
    field '.items == []' secrets -l holdfast.io/kamaji
}

echo '== The namespace, with Delete.'
plane a Delete
k delete namespace a --wait=false
is_cleaned_up a

echo '== The namespace, with Retain. Even without the operator and the binding, the keys stay.'
plane b Retain
stop_operator
k delete secrets -l holdfast.io/binding=b
k delete namespace b --wait=false
eventually prints 'deletionPolicy Retain' field '.status.conditions[].message' namespace b
throughout 5 is_kept b
start_operator
follow_advice 'patch tenantcontrolplane' b
is_cleaned_up b
is_kept b

echo '== The namespace, with Retain. Its owner then gives the keys up.'
plane c Retain
k delete namespace c --wait=false
follow_advice deletionPolicy c
is_cleaned_up c

echo '== The Tenant first, with Delete.'
plane d Delete
k -n d delete tenant d --wait=false
reports 'DataStoreInUse.* d/d' tenant d -n d
is_kept d
k -n d delete tcp d --timeout=3m
is_gone tenant d -n d

echo '== The Tenant first, with Retain. A new Tenant gets the keys back.'
plane e Retain
k -n e delete tenant e --wait=false
reports 'DataStoreInUse.* e/e' tenant e -n e
refuses 'deletionPolicy Retain' k -n e delete tcp e
follow_advice 'patch tenantcontrolplane' e
is_gone tenant e -n e
kamaji_tenant e Retain
is_kept e

echo '== The control plane first. Kamaji deletes its keys, as in etcd.'
add_control_plane e tenant--e--e
change 'secret: {format: Plain}' tenant e -n e
reports DataStoreInUse tenant e -n e
k -n e delete tcp e --timeout=3m
not is_kept e
k delete namespace e --wait=false
is_cleaned_up e
