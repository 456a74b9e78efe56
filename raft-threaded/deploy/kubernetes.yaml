# A cluster of three nodes. Run `kubectl apply -f kubernetes.yaml`. The nodes start without a cluster, and wait. Once all
# pods run, create the cluster with the first node, then attach the others:
#
#   kubectl exec raft-kv-0 -- raft-kv init --to 127.0.0.1:6379 1=raft-kv-0.raft-kv-peers:7101
#   kubectl exec raft-kv-0 -- raft-kv attach 2=raft-kv-1.raft-kv-peers:7101 3=raft-kv-2.raft-kv-peers:7101
#
# Do this once. A volume holds all data of its node. Before you delete one, also that of the first node, detach the node.
# Once its pod runs again, attach it:
#
#   kubectl exec raft-kv-1 -- raft-kv detach 1
#   kubectl delete pvc data-raft-kv-0 --wait=false
#   kubectl delete pod raft-kv-0
#   kubectl exec raft-kv-1 -- raft-kv attach 1=raft-kv-0.raft-kv-peers:7101
#
# These nodes have no password and no encryption: every pod that reaches port 6379 or 7101 can read and change all data.
# A password protects only port 6379. Mount certificates and add the --tls-… flags, or restrict 7101 with a NetworkPolicy.
apiVersion: v1
kind: Service
metadata:
  name: raft-kv-peers
spec:
  clusterIP: None
  # Peers must resolve each other's names before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: raft-kv}
  ports: [{name: peers, port: 7101}]
---
apiVersion: v1
kind: Service
metadata:
  name: raft-kv
spec:
  selector: {app: raft-kv}
  ports: [{name: clients, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft-kv
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: raft-kv}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-kv
spec:
  serviceName: raft-kv-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: raft-kv}}
  template:
    metadata:
      labels: {app: raft-kv}
    spec:
      # A leader transfers leadership before it stops.
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: raft-kv}}
      containers:
        - name: raft-kv
          image: raft-kv
          ports:
            - {name: clients, containerPort: 6379}
            - {name: peers, containerPort: 7101}
            - {name: metrics, containerPort: 9121}
          livenessProbe: {httpGet: {path: /health, port: metrics}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe: {httpGet: {path: /ready, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          resources: {requests: {cpu: "1", memory: 1Gi}}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
