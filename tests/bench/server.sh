# shellcheck shell=bash disable=SC2034,SC2154 # It shares variables with its callers.
# Sourced by the scripts beside it: starts $programs/holdfast with profile strict, mTLS and audit log,
# without privileges, and creates a tenant. Sets work, port, url and server (its process id), and
# holdfastctl's variables for the tenant's root.

work=$(mktemp -d)
port=${PORT:-23791}
url=https://localhost:$port
trap 'kill $(jobs -p); wait; rm -rf "$work"' EXIT

install -D "$programs/holdfast" "$work/server/holdfast"
unprivileged=()
if ((EUID == 0)); then
    chmod 711 "$work"
    chown 65534:65534 "$work/server"
    unprivileged=(setpriv --reuid 65534 --regid 65534 --clear-groups)
fi
(cd "$work/server" && exec "${unprivileged[@]}" ./holdfast --port "$port") >"$work/log" 2>&1 &
server=$!
until grep -qs 'ready to serve client requests' "$work/log"; do
    kill -0 "$server" 2>/dev/null || { cat "$work/log" >&2 && exit 1; }
    sleep 0.1
done

. "$work/server/holdfast-keys/root.env"
"$programs/holdfastctl" tenant create bench --out "$work/tenant" --limit bytes=$((8 << 30)) >/dev/null
. "$work/tenant/etcdctl.env"
# For curl and holdfast-bench.
tls=(--cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY")
