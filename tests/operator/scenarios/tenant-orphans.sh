# Tenants that vanished with their namespace, as in a loss of Kubernetes, wait for the administrator.
use_cluster
for tenant in kept dropped; do ns=other new_tenant "$tenant"; done
kill_operator
k -n other patch tenant kept dropped --type=merge -p '{"metadata": {"finalizers": null}}'
kubectl delete namespace other --timeout=3m
add_namespace other
start_operator
for tenant in kept dropped; do
    ns=other order_tenant "$tenant"
    reports BindingOrphaned tenant "$tenant" -n other
done

advice() { condition tenant "$1" -n other | cut -d'`' -f2; }
advice kept | bash -ex
ns=other await_tenant kept
has_key kept
field '.items | length == 1' secrets -l "holdfast.io/binding,holdfast.io/tenant=$(field .status.tenantName tenant kept -n other)"
advice dropped | sed 's/=.*/=none/' | bash -ex
ns=other await_tenant dropped
prints '^$' as dropped get owner
