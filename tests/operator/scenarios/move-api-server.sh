# A tenant moves there and back under an API server, with writers, watchers, leases and locks.
use_clusters
new_tenant hosted 'limits: {keys: 123456}'
as hosted user add alice --no-password
start_api_server hosted
identity() {
    field .data secret hosted -n apps &&
        as hosted tenant get -w json | jq -S '{uid, limits, client_ca_pem}' && as hosted user list
}
before=$(identity)

start_checker hosted -api "$api"
for cluster in second main; do
    order_move hosted "$cluster"
    await_phase Moved
    await_route hosted "$cluster"
    eventually all_types_work
    via=$(url "$cluster") has_key hosted
    [[ $(identity) == "$before" ]]
done
finish_checker 'there and back'
