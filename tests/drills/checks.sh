# shellcheck shell=bash
# Sourced by the drills: their checks, and the directory $work, which is deleted at exit.

# require PROGRAM PACKAGE: prints the program's path.
require() {
    command -v "$1" || { echo "$1 is not on PATH: install $2" >&2; exit 2; }
}
require openssl openssl >/dev/null
require curl curl >/dev/null
# The settings of a real server or client must not reach these.
unset "${!ETCD_@}" "${!ETCDCTL_@}" "${!HOLDFAST_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
certs=$work

# stop SIGNAL PID…: ends child processes, and waits for them.
stop() {
    local signal=$1
    shift
    (($# == 0)) || { kill "-$signal" "$@" || true; wait "$@" || true; } 2>/dev/null
}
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

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
# certify CA FILE SUBJECT USAGES [NAMES]: issues a certificate in the directory $certs.
certify() {
    local ca=$certs/$1 file=$certs/$2
    printf '%s\n' "extendedKeyUsage=$4" ${5:+"subjectAltName=$5"} >"$file.ext"
    must 'openssl has failed' openssl req -new "${new_key[@]}" -subj "$3" \
        -keyout "$file.key" -out "$file.csr"
    must 'openssl has failed' openssl x509 -req -in "$file.csr" -CA "$ca.crt" -CAkey "$ca.key" \
        -CAcreateserial -days 365 -extfile "$file.ext" -out "$file.crt"
}
