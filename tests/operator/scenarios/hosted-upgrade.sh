# An API server with writers and watchers loses nothing through an upgrade of the operator and the
# members from the previous release, and the members' way back.
use_release previous
use_cluster
new_tenant hosted
start_api_server hosted
start_checker hosted -api "$api"

use_release current
apply_crds
configure
await_image 0.3.0
eventually prints 'can still be undone' on main-0 upgrade status
eventually all_types_work
new_tenant meanwhile

configure --set clusters.main.image=registry.example/holdfast:previous
await_image previous
eventually all_types_work
finish_checker 'up and back'
# The new operator also manages the tenants of old members.
new_tenant afterwards
for tenant in hosted meanwhile; do
    await_tenant "$tenant"
    has_key "$tenant"
done
