# Two nodes on an existing ZooKeeper. Needs Kubernetes 1.31 or later, two hosts and a default storage class.
# Set `image` and BEQUEST_ZK below, and create the Secret `bequest` and the group before you apply this file.
# See docs/guides/operations.md.
#
# Do not run `bequest init` in an init container: if ZooKeeper lost its data, that would create an empty group.

# The address for clients: https://bequest:8101.
apiVersion: v1
kind: Service
metadata:
  name: bequest
spec:
  selector: {app.kubernetes.io/name: bequest}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
# A name for each node, such as bequest-1.bequest-nodes.
apiVersion: v1
kind: Service
metadata:
  name: bequest-nodes
spec:
  clusterIP: None
  # `bequest doctor` and `bequest rebuild` must also reach a node that is not ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: bequest}
  ports:
    - {name: http, port: 8101, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: bequest
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bequest}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bequest
spec:
  serviceName: bequest-nodes
  # A pod's ordinal is its node ID. Run `bequest member add` before you add a replica.
  replicas: 2
  ordinals: {start: 1}
  # Either node can serve alone, so neither waits for the other to start.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and would delete pod 2 while pod 1 is down. Evict the pods instead:
  # see "Updating the pods" in docs/guides/operations.md. The null removes the default from an existing StatefulSet.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app.kubernetes.io/name: bequest}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bequest}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: bequest}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # 5 s for preStop, and up to 17 s for the node's shutdown.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: bequest
          image: registry.example/bequest:0.2.0
          args:
            - serve
            - --node=$(POD_INDEX)
            - --data-dir=/var/lib/bequest
            # `[::]` accepts both IPv4 and IPv6.
            - --listen=[::]:7101
            # Peers read this address from ZooKeeper, so their link does not wait for DNS.
            - --advertise=$(POD_IP):7101
            - --http=[::]:8101
            - --http-advertise=bequest-$(POD_INDEX).bequest-nodes.$(POD_NAMESPACE).svc:8101
            # The certificate lists these names too. Add any other that clients dial.
            - --http-names=bequest,bequest.$(POD_NAMESPACE),bequest.$(POD_NAMESPACE).svc
            - --http-names=bequest.$(POD_NAMESPACE).svc.cluster.local
            - --http-names=bequest-$(POD_INDEX).bequest-nodes,bequest-$(POD_INDEX).bequest-nodes.$(POD_NAMESPACE)
          env:
            - name: BEQUEST_ZK
              value: zk://zookeeper:2181/bequest
            - name: BEQUEST_SECRET_FILE
              value: /etc/bequest/secret
            - name: POD_INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: peer, containerPort: 7101}
            - {name: http, containerPort: 8101}
          # Passes without ZooKeeper and during a long restore, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
          lifecycle:
            # The node keeps serving until the service has stopped sending it new connections.
            preStop:
              sleep: {seconds: 5}
          # No CPU limit: a throttled leader can look dead.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/bequest}
            - {name: secret, mountPath: /etc/bequest, readOnly: true}
            # For the temporary files of `bequest backup` and `bequest restore`.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: secret, secret: {secretName: bequest, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
