#!/usr/bin/env bash
# Restarts the pods of kubernetes.yaml one at a time, so that a changed manifest applies. Arguments
# are passed to kubectl, such as `--namespace shop`.
#
# Pods are evicted, so the disruption budget protects the ready ones while another is down. If a new
# pod does not become ready, press Ctrl-C, apply a corrected manifest, and run the script again.
set -euo pipefail
kubectl=(kubectl "$@")
ready='{.status.conditions[?(@.type=="Ready")].status}'

# Prints fields of an object, or nothing if it does not exist: OBJECT TEMPLATE.
fields() {
    "${kubectl[@]}" get "$1" --ignore-not-found --output "jsonpath=$2"
}

evict() {
    local pod=$1 reply
    local path=/api/v1/namespaces/$namespace/pods/$pod/eviction
    local eviction='{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$pod'"}}'
    until reply=$("${kubectl[@]}" create --raw "$path" --filename - <<<"$eviction" 2>&1); do
        echo "$pod: $reply" >&2
        [[ $reply = *TooManyRequests* ]] || exit 1
        sleep 2
    done
}

restart() {
    local pod=$1 old_uid state
    old_uid=$(fields "pod/$pod" '{.metadata.uid}')
    evict "$pod"
    echo "$pod: evicted; waiting until the new pod is ready"
    while true; do
        state=$(fields "pod/$pod" "$ready {.metadata.uid}")
        if [[ $state = "True "* && $state != "True $old_uid" ]]; then
            return
        fi
        sleep 1
    done
}

namespace=$("${kubectl[@]}" get statefulset/raft-kv --output 'jsonpath={.metadata.namespace}')
# Until the controller has seen the latest manifest, it would create pods from the previous one.
generation=$(fields statefulset/raft-kv '{.metadata.generation}')
"${kubectl[@]}" wait statefulset/raft-kv --for "jsonpath={.status.observedGeneration}=$generation" \
    >/dev/null

# Unready pods come first: the budget releases no other pod until they are repaired.
pods=$("${kubectl[@]}" get pods --selector app=raft-kv \
    --output "jsonpath={range .items[*]}ready=$ready {.metadata.name}{'\n'}{end}" |
    LC_ALL=C sort | cut -d ' ' -f 2)
for pod in $pods; do
    restart "$pod"
done
echo "all pods have restarted"
