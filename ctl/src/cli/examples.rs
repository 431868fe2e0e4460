//! The examples in the help, without the name of the program.
//!
//! An example belongs to the command with which it begins. A line must fit 80 columns after
//! `  holdfastctl `; a backslash continues it, as in a shell.

/// The commands that connect to a server. Their help points to the global flags.
pub(super) const WITH_SERVER: &str = r"
get greeting
get /app/ --prefix --keys-only
put greeting hello
del /app/ --prefix
txn --interactive
watch /app/ --prefix
lease grant 60
lease revoke 694d77aa9e38260f
lease timetolive 694d77aa9e38260f --keys
lease list
lease keep-alive 694d77aa9e38260f
lock nightly-report -- ./report.sh --full
elect scheduler node-1
status
console --open
top --sort memory
endpoint health --cluster
endpoint status --cluster -w table
endpoint hashkv --cluster
alarm list
alarm disarm
check perf --load m --duration 30s
tenant create acme --out acme --limit bytes=2Gi
tenant list
tenant get acme
tenant usage
tenant update acme --limit bytes=4Gi
tenant rename acme acme-prod
tenant suspend acme --mode read-only
tenant resume acme
tenant delete acme --grace 48h
tenant undelete acme
tenant move acme --to https://west.example:2382 --dry-run
tenant reset acme
tenant audit --principal bob --outcome denied
tenant register-client-ca acme acme-ca.crt --proof proof.crt
tenant set-client-ca both.crt --ca-key new/client-ca.key
user add alice
user add webshop --no-password
user delete alice
user get alice --detail
user grant-role alice app
user revoke-role alice app
user limit alice quota-bytes=100Mi
user list
user passwd alice
role add app
role delete app
role get app
role grant-permission app readwrite /app/ --prefix
role revoke-permission app /app/ --prefix
role limit app quota-bytes=100Mi
role list
access export > access.yaml
access diff -f access.yaml
access apply -f access.yaml --prune
whoami
can-i write /app/config --as alice
who-can read /app/ --prefix
auth enable
auth disable
auth status
cert list alice
cert revoke leaked.crt
cert revoke --all-of alice
cert unrevoke client-alice.crt
cert list-revoked
token-key list
token-key rotate --overlap 10m
encryption status
encryption rotate
profile upgrade --check
snapshot save backup.db --endpoints https://n1.example:2379
restore tenant acme acme.db
restore tenant acme --at 2027-01-31T12:00:00Z \
    --backup-url s3://bucket/prefix --backup-key-file certs/backup.key
restore site --endpoints https://west.example:2382 \
    --cacert fleet-ca.crt --cert fleet.crt --key fleet.key \
    --backup-url s3://bucket/prefix --backup-key-file certs/backup.key
member add n4 --peer-urls https://10.0.0.4:2380 --learner
member list -w table
member promote n4
member remove n4
member update n4 --peer-urls https://10.0.0.5:2380
move-leader n2
compaction 1000
defrag --cluster
upgrade status
upgrade finalize
upgrade convert /var/lib/holdfast /var/lib/holdfast-new
discovery create --size 3
migrate start --to-tenant acme --from https://old.example:2379 \
    --from-cacert ca.crt --from-cert root.crt --from-key root.key
migrate status
migrate finish
migrate unfence --target-is-abandoned \
    --endpoints https://old.example:2379
make-mirror https://west.example:2379 --prefix /app/ \
    --dest-cacert ca.crt --dest-cert mirror.crt --dest-key mirror.key
";

/// The commands that work on this machine's files.
pub(super) const WITHOUT_SERVER: &str = r"
tenant consent CHALLENGE ca.crt --ca-key ca.key > proof.crt
cert create-ca
cert create-server n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
cert create-peer n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3
cert create-fleet --out fleet east=e.example west=w.example
cert create-client alice
cert create-client alice --tenant acme --out acme
cert show certs/client-alice.crt
audit verify --public-key nodes.pub /var/log/holdfast/audit.log
snapshot status backup.db -w table
snapshot verify backup.db --backup-key-file certs/backup.key
snapshot restore backup.db --data-dir restored
backup list \
    --backup-url s3://bucket/prefix --backup-key-file certs/backup.key
backup verify --tenant acme \
    --backup-url s3://bucket/prefix --backup-key-file certs/backup.key
backup export --tenant acme --output acme.db \
    --backup-url s3://bucket/prefix --backup-key-file certs/backup.key
restore cluster backup.db --env-file /etc/default/holdfast \
    --restore-time 2027-01-31T12:00:00Z
recover root --data-dir /var/lib/holdfast
recover status --data-dir /var/lib/holdfast
dev-cluster --samples
completion bash > /etc/bash_completion.d/holdfastctl
version
options
";

/// The examples in `table` of the command at `path` and of its subcommands.
pub(super) fn of(table: &str, path: &str) -> Vec<String> {
    let joined = table.replace("\\\n", "\\");
    let prefix = format!("{path} ");
    let own = joined
        .lines()
        .filter(|line| *line == path || line.starts_with(&prefix));
    own.map(|line| line.replace('\\', "\\\n")).collect()
}
