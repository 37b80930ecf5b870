# Headless Service. It publishes pods that are not ready, because members must resolve each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: broker
  labels: { app.kubernetes.io/name: broker }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: broker }
  ports:
    - { name: http, port: 7070 }
    - { name: peers, port: 7071 }
---
# Client Service. It sends requests only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: broker-client
  labels: { app.kubernetes.io/name: broker }
spec:
  selector: { app.kubernetes.io/name: broker }
  ports:
    - { name: http, port: 7070 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: broker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: broker }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: broker
  labels: { app.kubernetes.io/name: broker }
spec:
  serviceName: broker
  replicas: 3
  # With ordered startup, the first pod would wait for a quorum forever and block the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: broker }
  template:
    metadata:
      labels: { app.kubernetes.io/name: broker }
    spec:
      automountServiceAccountToken: false
      # A Service named `quartet-*` would inject QUARTET_* variables that look like settings.
      enableServiceLinks: false
      # Must exceed drain.delay_ms plus drain.timeout_seconds.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: broker }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: broker }
      containers:
        - name: broker
          image: quartet-broker
          args: [--config, /etc/quartet/config.toml]
          env:
            - name: QUARTET_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUARTET_LISTEN, value: "0.0.0.0:7070" }
            - { name: QUARTET_PEER_LISTEN, value: "0.0.0.0:7071" }
            # Qualified with the namespace, so that clients in other namespaces can resolve it.
            - { name: QUARTET_ADVERTISE, value: "$(QUARTET_NODE).broker.$(POD_NAMESPACE).svc:7070" }
          ports:
            - { name: http, containerPort: 7070 }
            - { name: peers, containerPort: 7071 }
          # Checks only the process, so that losing the quorum does not restart pods.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            # Cluster DNS may return the previous pod's address for 30 s. The delay keeps rolling updates and
            # node drains from stopping another member during that time.
            initialDelaySeconds: 40
            periodSeconds: 2
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/quartet/config.toml, subPath: config.toml }
            - { name: tokens, mountPath: /etc/quartet/tokens }
      volumes:
        - name: config
          configMap: { name: quartet-broker }
        - name: tokens
          secret: { secretName: quartet-tokens }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
