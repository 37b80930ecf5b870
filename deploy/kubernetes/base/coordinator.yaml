# Members find each other by their names before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: coordinator
  labels: { app.kubernetes.io/name: coordinator }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: coordinator }
  ports:
    - { name: http, port: 2379 }
    - { name: peers, port: 2380 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: coordinator
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: coordinator }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coordinator
  labels: { app.kubernetes.io/name: coordinator }
spec:
  serviceName: coordinator
  replicas: 3
  # One after the other they would wait for a majority that cannot come.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: coordinator }
  template:
    metadata:
      labels: { app.kubernetes.io/name: coordinator }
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
            matchLabels: { app.kubernetes.io/name: coordinator }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: coordinator }
      containers:
        - name: coordinator
          image: quartet-coordinator
          args: [--config, /etc/quartet/config.toml]
          env:
            - name: QUARTET_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: QUARTET_LISTEN, value: "0.0.0.0:2379" }
            - { name: QUARTET_PEER_LISTEN, value: "0.0.0.0:2380" }
            # A name that other namespaces find, too.
            - { name: QUARTET_ADVERTISE, value: "$(QUARTET_NODE).coordinator.$(POD_NAMESPACE).svc:2379" }
          ports:
            - { name: http, containerPort: 2379 }
            - { name: peers, containerPort: 2380 }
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
          configMap: { name: quartet-coordinator }
        - name: tokens
          secret: { secretName: quartet-tokens }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
