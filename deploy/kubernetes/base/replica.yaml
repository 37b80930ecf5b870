# Members find each other by their names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: replica
  labels: { app.kubernetes.io/name: replica }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: replica }
  ports:
    - { name: http, port: 6300 }
    - { name: peers, port: 6301 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: replica
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: replica }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: replica
  labels: { app.kubernetes.io/name: replica }
spec:
  serviceName: replica
  replicas: 3
  # One after the other they would wait for a majority that cannot come.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: replica }
  template:
    metadata:
      labels: { app.kubernetes.io/name: replica }
    spec:
      automountServiceAccountToken: false
      # A Service named `quartet-…` would bring variables that look like settings, and unknown settings are refused.
      enableServiceLinks: false
      # More than the drain takes.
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
            matchLabels: { app.kubernetes.io/name: replica }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: replica }
      containers:
        - name: replica
          image: quartet-replica
          args: [--config, /etc/quartet/config.toml]
          env:
            - name: QUARTET_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUARTET_LISTEN, value: "0.0.0.0:6300" }
            - { name: QUARTET_PEER_LISTEN, value: "0.0.0.0:6301" }
            # A name that other namespaces find, too.
            - { name: QUARTET_ADVERTISE, value: "$(QUARTET_NODE).replica.$(POD_NAMESPACE).svc:6300" }
          ports:
            - { name: http, containerPort: 6300 }
            - { name: peers, containerPort: 6301 }
          # This process only: a lost majority is no reason to restart it.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            # For 30 s the cluster's DNS may lead to the pod before this one. No other member must be stopped meanwhile.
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
          configMap: { name: quartet-replica }
        - name: tokens
          secret: { secretName: quartet-tokens }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
