#!/bin/sh
# Creates the certificate of a node: certify.sh ID [HOST …], with the names and IP addresses that clients use. The folder
# node-ID then has the files for the folder /etc/raft-kv of that node.
#
# The first call creates the authority, as ca.key and ca.pem in the current folder; without arguments, nothing else. Use
# it for one cluster only, and keep ca.key on a machine of its own. DAYS is the validity of the certificate.
set -eu
umask 077

work=$(mktemp -d ./certify.XXXXXX)
trap 'rm -r "$work"' EXIT
# Strict clients, such as Python 3.13, require these extensions.
cat >"$work/config" <<END
[req]
distinguished_name = name
[name]
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = critical, keyCertSign, cRLSign
subjectKeyIdentifier = hash
[node]
basicConstraints = critical, CA:FALSE
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
END
request() {
    openssl req -config "$work/config" -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "$@"
}

if [ ! -e ca.pem ]; then
    if [ -e ca.key ]; then
        echo "$0: found ca.key without ca.pem: put ca.pem back, or move ca.key away to create a new authority" >&2
        exit 1
    fi
    # Each authority has its own name, so that programs can tell an old one from a new one.
    request -x509 -extensions authority -days 3650 -subj "/CN=raft-kv $(date +%FT%T)" \
        -keyout "$work/ca.key" -out "$work/ca.pem"
    mv "$work/ca.key" "$work/ca.pem" .
fi
[ $# != 0 ] || exit 0

id=$1
shift
names="DNS:raft-node-$id,DNS:localhost,IP:127.0.0.1"
for host in "$@"; do
    case $host in
    *:*) names="$names,IP:$host" ;;
    *[!0-9.]*) names="$names,DNS:$host" ;;
    *) names="$names,IP:$host" ;;
    esac
done
echo "subjectAltName = $names" >>"$work/config"
request -subj "/CN=raft-node-$id" -keyout "$work/node.key" -out "$work/node.csr"
openssl x509 -req -in "$work/node.csr" -CA ca.pem -CAkey ca.key -set_serial "0x$(openssl rand -hex 16)" \
    -days "${DAYS:-365}" -extfile "$work/config" -extensions node -out "$work/node.pem"
if ! openssl verify -x509_strict -CAfile ca.pem "$work/node.pem" >/dev/null; then
    echo "$0: warning: strict clients will refuse this certificate; if the authority is the cause, replace it" >&2
fi
cp ca.pem "$work/ca.pem"
mkdir -p "node-$id"
mv "$work/node.key" "$work/node.pem" "$work/ca.pem" "node-$id"
