# Deleted keys return, and so do CAs that an old export has overwritten after their replacement.
use_cluster "${one_member[@]}"
secrets=(holdfast-ca main-{ca,backup-key,encryption-key})
keys() { field '[.items[] | [.data, .metadata.deletionTimestamp]]' secrets "${secrets[@]}"; }
has_same_keys() { [[ $(keys) == "$saved" ]]; }
saved=$(keys) before=$(container main-0)
manifests secrets "${secrets[@]}" >export.json
k delete secrets "${secrets[@]}" --wait=false
within 90 has_same_keys

new_tenant shop
cp -r shop outdated
configure --set ca.generation=2
await_condition CAsCurrent 'False AwaitingClients'
has_key outdated shop
fetch shop
configure --set ca.generation=2,ca.loadedGeneration=2
await_condition CAsCurrent True
has_key shop
refuses certificate as outdated get owner
saved=$(keys)
k apply -f export.json
eventually has_same_keys

# A changed recovery secret does not replace the keyring.
await_condition Recoverable True
set_recovery_secret --from-literal="secret=$(openssl rand -hex 32)"
await_condition Recoverable 'False RecoverySecretChanged'
# Without the operator's memory, only that keyring has the present keys.
stop_operator
k apply -f export.json
k patch secret main-backup-key --type=merge -p 'metadata: {finalizers: null}'
k delete secret main-backup-key
start_operator
reports 'FleetCAsMissing.*needs another secret' hfc main
reports FleetCAsMissing tenant shop -n apps
set_recovery_secret --from-file=secret="$work/recovery-secret"
eventually has_same_keys
wait_for_clusters
eventually is_ready tenant shop -n apps
has_key shop
[[ $(container main-0) == "$before" ]]
