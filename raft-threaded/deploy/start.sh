#!/bin/sh
# Starts the node for this host name: raft-kv-0 is node 1, raft-kv-1 is node 2, and so on. Arguments
# are passed to `raft-kv serve`, which needs at least --secret-file and --require-pass-file. Without
# --form-cluster, a node without data waits for `raft-kv init --to` or `raft-kv attach`.
#
# DATA is the folder for the data. PEER_ADDR, CLIENT_ADDR and METRICS_ADDR replace the addresses to
# listen on.
set -eu
: "${DATA:=/data}" "${HOSTNAME:=$(hostname)}"

ordinal=${HOSTNAME##*-}
case $ordinal in
"$HOSTNAME" | '' | *[!0-9]* | 0?*)
    echo "$0: expected a host name that ends with the number of the node, such as raft-kv-0," \
        "found $HOSTNAME" >&2
    exit 2
    ;;
esac
id=$((ordinal + 1))

# A socket on [::] also accepts IPv4, unless `bindv6only` is set. A kernel without IPv6 has no
# `if_inet6`, and cannot open such a socket.
if [ -e /proc/net/if_inet6 ] && ! grep -qsx 1 /proc/sys/net/ipv6/bindv6only; then
    any='[::]'
else
    any=0.0.0.0
fi
exec raft-kv serve --join --id "$id" --data "$DATA/node-$id" --log-format json \
    --peer-addr "${PEER_ADDR:-$any:7101}" --client-addr "${CLIENT_ADDR:-$any:6379}" \
    --metrics-addr "${METRICS_ADDR:-$any:9121}" "$@"
