# Short-lived certificates of members and tenants are renewed in time, without a restart.
use_cluster
before=$(processes)
configure --set certificateLifetime=90s
new_tenant shop

served() { openssl s_client -connect "$(address main-0):$1" </dev/null 2>/dev/null | sed -n '/BEGIN/,/END/p' || true; }
expires_within() { prints 'will expire' echo "$(openssl x509 -checkend "$1" -noout -in "$2" || true)"; }
is_short_lived() { served "$1" >"$1.crt" && expires_within 90 "$1.crt"; }
for port in 2379 2380 2382; do eventually is_short_lived "$port"; done
has_short_secret() { fetch shop && expires_within 90 shop/tls.crt; }
eventually has_short_secret
cp -r shop first
for file in first/tls.crt 23*.crt; do eventually expires_within 0 "$file"; done

for port in 2379 2380 2382; do served "$port" | openssl x509 -checkend 0 -noout; done
fetch shop
has_key shop
eventually refuses 'Error: the client certificate .* expired' as first get owner
wait_for_clusters
[[ $(processes) == "$before" ]]
