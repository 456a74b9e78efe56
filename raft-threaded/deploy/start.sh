#!/bin/sh
# Starts the node for this host name: raft-kv-0 is node 1, raft-kv-1 is node 2, and so on. Arguments are passed to
# `raft-kv serve`. Without --form-cluster, a node without data waits for `raft-kv init --to` or `raft-kv attach`.
#
# DATA is the folder for the data.
set -eu
: "${DATA:=/data}" "${HOSTNAME:=$(hostname)}"

ordinal=${HOSTNAME##*-}
case $ordinal in
"$HOSTNAME" | '' | *[!0-9]* | 0?*)
    echo "$0: expected a host name that ends with the number of the node, such as raft-kv-0, found $HOSTNAME" >&2
    exit 2
    ;;
esac
id=$((ordinal + 1))
exec raft-kv serve --join --id "$id" --data "$DATA/node-$id" \
    --peer-addr 0.0.0.0:7101 --client-addr 0.0.0.0:6379 --metrics-addr 0.0.0.0:9121 --log-format json "$@"
