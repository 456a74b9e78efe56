#!/bin/sh
# Starts the node for this host name: raft-kv-0 is node 1, raft-kv-1 is node 2, and so on. Arguments
# are passed to `raft-kv serve`, which needs at least --secret-file and --require-pass-file. Without
# --form-cluster, a node without data waits for `raft-kv init --to` or `raft-kv attach`.
#
# DATA is the folder for the data. PEER_ADDR, CLIENT_ADDR and METRICS_ADDR replace the addresses to
# listen on.
#
# A node with --peers or --config gets a new data folder only if DATA is a mount point. To run
# without a volume, create the empty folder DATA/node-ID yourself.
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

# Without their volumes, nodes with a list of peers would form a new, empty cluster.
case " $*" in
*" --peers"* | *" --config"*)
    if [ ! -d "$DATA/node-$id" ] && ! mountpoint -q "$DATA"; then
        echo "$0: expected a volume at $DATA, found no mount point; mount it, or create" \
            "$DATA/node-$id to start an empty node without one" >&2
        exit 1
    fi
    ;;
esac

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
