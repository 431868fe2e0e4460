# No value of `restore` stops a healthy cluster, and neither does a stale record or a foreign key.
use_cluster "${one_member[@]}"
new_tenant shop
before=$(container main-0)
change 'restore: {timeline: nonsense}' hfc main
throughout 15 has_key shop
await_condition Restorable 'False BackupUnusable.*give one of these'
change 'restore: {timeline: null}' hfc main
await_condition Restorable True

key=$(field '{data}' secret main-encryption-key)
stop_operator
k patch secret main-encryption-key -p "stringData: {encryption.key: '$(openssl rand -hex 32)'}"
start_operator
reports SecretChanged hfc main
k patch secret main-encryption-key -p "$key"
wait_for_clusters
[[ $(field '{data}' secret main-encryption-key) == "$key" ]]

k patch configmap main-bootstrap --type=merge -p 'data: {serial: "1", state: new, image: outdated}'
eventually field '.data.state == "existing" and .data.image != "outdated"' configmap main-bootstrap
wait_for_clusters
[[ $(container main-0) == "$before" ]]
