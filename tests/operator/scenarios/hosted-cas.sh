# An API server with writers and watchers loses nothing through a replacement of all CAs. It is
# restarted once, to load the new ones.
use_cluster
new_tenant hosted
cp -r hosted old
start_api_server hosted
members=$(processes)
objects() { hosted --fail --max-time 60 "$api/api/v1/namespaces/default/configmaps" | jq -e .items | sha256sum; }
has_server_cas() { fetch hosted && prints "^$1\$" grep -c BEGIN hosted/ca.crt; }

start_checker hosted -api "$api"
configure --set ca.generation=2
change 'clientCA: {generation: 2}' tenant hosted -n apps
k wait hfc/main --timeout=10m --for=jsonpath='{.status.conditions[?(@.type=="CAsCurrent")].reason}'=AwaitingClients
eventually is_ready tenant hosted -n apps
has_key old hosted
finish_checker 'new CAs added'

before=$(objects)
stop_api_server
has_server_cas 2
start_api_server hosted
[[ $(objects) == "$before" ]]
cp -r hosted loaded

start_checker hosted -api "$api"
configure --set ca.generation=2,ca.loadedGeneration=2
change 'clientCA: {minGeneration: 2}' tenant hosted -n apps
k wait hfc/main --timeout=10m --for=condition=CAsCurrent
eventually has_server_cas 1
eventually refuses 'is not from the CA in' as old get owner
cp hosted/ca.crt old
eventually refuses 'server does not trust the CA' as old get owner
# What the API server has loaded also works for new connections.
for pod in main-{0,1,2}; do via=$(url "$pod.main-members") has_key loaded hosted; done
eventually all_types_work
finish_checker 'old CAs removed'
[[ $(processes) == "$members" ]]
