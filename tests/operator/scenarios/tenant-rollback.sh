# A TenantRollback runs once, and only for a Tenant of its own namespace.
use_cluster
new_tenant shop
ns=other new_tenant neighbour
# Prints a second that separates earlier from later writes.
moment() { sleep 1 && date -u +%FT%TZ && sleep 1; }
order() { apply TenantRollback "${ns:-apps}" "$1" "tenant: ${3:-shop}, at: '$2'"; }
has_later_write() { has_key shop later; }
at=$(moment)
as shop put owner of-later

ns=other order steal "$at"
reports TenantNotFound tenantrollback steal -n other
order future 2099-01-01T00:00:00Z
reports 'Refused.*future' tenantrollback future -n apps
order early 2026-01-01T00:00:00Z
reports 'Failed.*unchanged' tenantrollback early -n apps
has_later_write

echo '== The operator dies while the rollback runs.'
order undo "$at"
reports Running tenantrollback undo -n apps
kill_operator
start_operator
eventually is_ready tenantrollback undo -n apps
has_key shop
has_key neighbour
refuses 'cannot be changed' order undo "$(moment)"

echo '== The orders return from Git, and the binding only from the cluster.'
as shop put owner of-later
stop_operator
k -n apps delete tenantrollbacks --all
k delete secrets,jobs -l holdfast.io/tenant
order undo "$at"
order early 2026-01-01T00:00:00Z
start_operator
eventually prints '^True .*run before' condition tenantrollback undo -n apps
reports 'run before' tenantrollback early -n apps
has_later_write

echo '== The Job of an order whose credentials were never written holds up no other.'
tenant_label="holdfast.io/tenant=$(name_of shop)"
k create job rollback-left --image=registry.example/pause:1
k label job rollback-left "$tenant_label" "holdfast.io/namespace-uid=$(field .metadata.uid namespace apps)"

echo '== A time that the backup does not have yet, and an order that corrects it.'
configure --set clusters.main.settings.backup-interval=20s
within 400 prints 20s field '.spec.containers[0].args | join(" ")' pod main-0
wait_for_clusters
corrected=$(moment)
as shop put owner of-last
# The backup gets the second of the later order first.
order recent "$(date -u -d '25 seconds' +%FT%TZ)"
order then-corrected "$corrected"
reports 'recent must end first' tenantrollback then-corrected -n apps
eventually is_ready tenantrollback then-corrected -n apps
is_ready tenantrollback recent -n apps
has_later_write
refuses NotFound k get job rollback-left
