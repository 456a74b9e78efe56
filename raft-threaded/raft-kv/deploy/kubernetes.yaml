# A cluster of three nodes. Build the image as the Containerfile says. Load it on the machines, or
# push it to your registry and change `image` below. Then create the peers' secret, the clients'
# password and the pods, which form the cluster once all of them run:
#
#   openssl rand -hex 32 | kubectl create secret generic raft-kv-peers --from-file=secret=/dev/stdin
#   openssl rand -hex 32 | tr -d '\n' |
#       kubectl create secret generic raft-kv-clients --from-file=password=/dev/stdin
#   kubectl apply -f kubernetes.yaml
#
# Clients connect to raft-kv:6379 with the password. Give them only the Secret raft-kv-clients.
#
# A change of this file, such as a new image, restarts no pod by itself. Apply it like this:
#
#   kubectl apply -f kubernetes.yaml
#   ./restart-pods.sh
#
# While two or more pods are unready, the disruption budget refuses their eviction, and the script
# waits. Apply the corrected file, and remove all unready pods with `kubectl delete pod`.
#
# For more nodes, extend --peers, apply that change, and then raise `replicas`. To change the
# secret, add the new one to raft-kv-peers under another key. Then apply the three rounds of
# docs/procedures.md, with the flags --secret-file, --old-secret-file and --secret-round.
#
# A volume holds all data of its node. If one is lost or deleted, the other nodes refill its pod:
#
#   kubectl delete pvc data-raft-kv-0 --wait=false
#   kubectl delete pod raft-kv-0
#
# Wait until that pod is ready before you delete another volume. If all three are deleted, the nodes
# form a new, empty cluster.
apiVersion: v1
kind: Service
metadata:
  name: raft-kv-peers
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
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
  ipFamilyPolicy: PreferDualStack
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
  # No pod is ready until the cluster has formed, which needs all of them.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget. With `Parallel`, it deletes a healthy pod while
  # another is down, and the quorum is lost. `null` removes the default that an earlier manifest got.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector: {matchLabels: {app: raft-kv}}
  template:
    metadata:
      labels: {app: raft-kv}
    spec:
      # A leader transfers leadership before it stops.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        # Lets the image's user write to the volume, and read the secret and the password.
        fsGroup: 10001
        # Otherwise each start would open the node's private files to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: raft-kv}}
      containers:
        - name: raft-kv
          image: localhost/raft-kv:0.2.0
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The pod's search list adds the domain of the Kubernetes cluster.
            - {name: DOMAIN, value: "raft-kv-peers.$(POD_NAMESPACE).svc"}
          args:
            - --form-cluster
            - --replace-lost
            - --peers=1=raft-kv-0.$(DOMAIN):7101,2=raft-kv-1.$(DOMAIN):7101,3=raft-kv-2.$(DOMAIN):7101
            - --secret-file=/etc/raft-kv/secret
            - --require-pass-file=/etc/raft-kv/password
          ports:
            - {name: clients, containerPort: 6379}
            - {name: peers, containerPort: 7101}
            - {name: metrics, containerPort: 9121}
          livenessProbe:
            {httpGet: {path: /health, port: metrics}, periodSeconds: 10, timeoutSeconds: 5}
          readinessProbe:
            {httpGet: {path: /ready, port: metrics}, periodSeconds: 2, timeoutSeconds: 2}
          # The node derives its quota from the memory limit: 1 GiB allows 330 MiB of data.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: credentials, mountPath: /etc/raft-kv, readOnly: true}
      volumes:
        - name: credentials
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: raft-kv-peers}
              - secret: {name: raft-kv-clients}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
