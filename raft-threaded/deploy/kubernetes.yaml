# A cluster of three nodes. Run `kubectl apply -f kubernetes.yaml`. The nodes form the cluster once all pods run.
#
# A volume holds all data of its node. If one is lost or deleted, the other two nodes refill its pod:
#
#   kubectl delete pvc data-raft-kv-0 --wait=false
#   kubectl delete pod raft-kv-0
#
# Wait until that pod is ready before you delete another volume. If all three are deleted, the nodes form a new, empty
# cluster. For more nodes, extend --peers, wait until all pods have restarted, and raise `replicas`.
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
          args:
            - --form-cluster
            - --replace-lost
            - --peers=1=raft-kv-0.raft-kv-peers:7101,2=raft-kv-1.raft-kv-peers:7101,3=raft-kv-2.raft-kv-peers:7101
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
