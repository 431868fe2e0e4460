# shellcheck shell=bash
# Sourced by the drills in the subdirectories: three members on this machine, in profile strict,
# with TLS and authentication. Everything is in the directory $work, which is deleted at exit.
#
# The variables HOLDFAST and HOLDFASTCTL name the programs, unless they are on PATH. The members get
# only flags that etcd has too, so HOLDFAST may name an etcd, for comparison.

# require PROGRAM PACKAGE: prints the program's path.
require() {
    command -v "$1" || { echo "$1 is not on PATH: install $2" >&2; exit 2; }
}
holdfast=$(require "${HOLDFAST:-holdfast}" Holdfast)
holdfastctl=$(require "${HOLDFASTCTL:-holdfastctl}" Holdfast)
require openssl openssl >/dev/null
require curl curl >/dev/null
# The settings of a real server or client must not reach these.
unset "${!ETCD_@}" "${!ETCDCTL_@}" "${!HOLDFAST_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

work=$(mktemp -d)
members=()
# Further flags of all members.
member_flags=()
certificate_days=1

# stop SIGNAL PID…: ends child processes, and waits for them.
stop() {
    local signal=$1
    shift
    (($# == 0)) || { kill "-$signal" "$@" || true; wait "$@" || true; } 2>/dev/null
}
remove_cluster() {
    stop KILL "${members[@]}"
    rm -rf "$work"
}
trap remove_cluster EXIT
say() { printf '%3d s  %s\n' "$SECONDS" "$*"; }
fail() {
    tail -n 20 "$work"/*.log >&2 || true
    echo "The drill has failed: $1" >&2
    exit 1
}
# wait_for FAILURE COMMAND…: repeats the command until it succeeds.
wait_for() {
    local failure=$1 deadline=$((SECONDS + 90))
    shift
    until "$@" >"$work/last.log" 2>&1; do
        ((SECONDS < deadline)) || fail "$failure"
        sleep 0.3
    done
}
# must FAILURE COMMAND…: runs the command once.
must() {
    local failure=$1
    shift
    "$@" >"$work/last.log" 2>&1 || fail "$failure"
}

is_listening() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
# Twelve unused ports, below those of outgoing connections. The members take the first six.
ports=()
for ((port = 20000 + RANDOM % 10000; ${#ports[@]} < 12; port++)); do
    is_listening "$port" || ports+=("$port")
done
client_url() { echo "https://127.0.0.1:${ports[$1]}"; }
peer_url() { echo "https://127.0.0.1:${ports[$1 + 3]}"; }

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
# certify CA FILE SUBJECT USAGES [NAMES]
certify() {
    local ca=$work/$1 file=$work/$2
    printf '%s\n' "extendedKeyUsage=$4" ${5:+"subjectAltName=$5"} >"$file.ext"
    must 'openssl has failed' openssl req -new "${new_key[@]}" -subj "$3" \
        -keyout "$file.key" -out "$file.csr"
    must 'openssl has failed' openssl x509 -req -in "$file.csr" -CA "$ca.crt" -CAkey "$ca.key" \
        -CAcreateserial -days "$certificate_days" -extfile "$file.ext" -out "$file.crt"
}
create_certificates() {
    local ca n
    for ca in members clients; do
        must 'openssl has failed' openssl req -x509 "${new_key[@]}" -subj "/CN=drill $ca" \
            -days "$certificate_days" \
            -addext keyUsage=critical,keyCertSign -keyout "$work/$ca.key" -out "$work/$ca.crt"
    done
    for n in 0 1 2; do
        certify members "m$n" "/CN=m$n" serverAuth,clientAuth IP:127.0.0.1
    done
    # etcd's gateway also uses this one as a client.
    certify clients server /O=drill serverAuth,clientAuth \
        'IP:127.0.0.1,DNS:n1.example,DNS:n2.example,DNS:n3.example,DNS:*.etcd.example'
    certify clients root /CN=root clientAuth
    # Without a common name, it permits the connection and names no user.
    certify clients anyone /O=drill clientAuth
}

# ctl_as CERTIFICATE ENDPOINTS ARGUMENT…
ctl_as() {
    "$holdfastctl" --cacert="$work/clients.crt" --cert="$work/$1.crt" --key="$work/$1.key" \
        --endpoints="$2" "${@:3}"
}
ctl() { ctl_as root "$(client_url 0),$(client_url 1),$(client_url 2)" "$@"; }
# curl_as CERTIFICATE ARGUMENT…
curl_as() {
    curl -sS --max-time 10 --cacert "$work/clients.crt" --cert "$work/$1.crt" \
        --key "$work/$1.key" "${@:2}"
}
is_ready() { curl_as anyone --fail "$(client_url "$1")/readyz"; }

# start_member NUMBER [FLAG…]
start_member() {
    local n=$1
    [[ -e $work/encryption.key ]] || (umask 077 && openssl rand -hex 32 >"$work/encryption.key")
    HOLDFAST_PROFILE=strict HOLDFAST_ENCRYPTION_KEY=$work/encryption.key \
        "$holdfast" --name="m$n" --data-dir="$work/m$n" \
        --initial-cluster="m0=$(peer_url 0),m1=$(peer_url 1),m2=$(peer_url 2)" \
        --listen-peer-urls="$(peer_url "$n")" --initial-advertise-peer-urls="$(peer_url "$n")" \
        --peer-cert-file="$work/m$n.crt" --peer-key-file="$work/m$n.key" \
        --peer-client-cert-auth --peer-trusted-ca-file="$work/members.crt" \
        --listen-client-urls="$(client_url "$n")" --advertise-client-urls="$(client_url "$n")" \
        --cert-file="$work/server.crt" --key-file="$work/server.key" \
        --client-cert-auth --trusted-ca-file="$work/clients.crt" \
        "${member_flags[@]}" "${@:2}" 2>>"$work/m$n.log" &
    members[n]=$!
}
# stop_member SIGNAL NUMBER
stop_member() {
    stop "$1" "${members[$2]}"
    unset "members[$2]"
}
rejoin() {
    start_member "$1"
    wait_for "member $1 does not become ready" is_ready "$1"
}
start_cluster() {
    local n
    create_certificates
    for n in 0 1 2; do start_member "$n"; done
    for n in 0 1 2; do wait_for "member $n does not become ready" is_ready "$n"; done
    # Only etcd starts without authentication.
    if [[ $(ctl auth status) == *'Status: false'* ]]; then
        must 'cannot create root' ctl user add root --no-password
        must 'cannot create root' ctl user grant-role root root
        must 'cannot enable authentication' ctl auth enable
    fi
}

password=$(openssl rand -hex 16)
# add_user NAME PREFIX: a user with $password and a certificate, who may use only this prefix.
add_user() {
    must 'cannot create the role' ctl role add "$1"
    must 'cannot create the role' ctl role grant-permission "$1" readwrite --prefix "$2"
    must 'cannot create the user' ctl user add "$1:$password"
    must 'cannot create the user' ctl user grant-role "$1" "$1"
    certify clients "$1" "/CN=$1" clientAuth
}
