# The gateway has no NetworkPolicy and accepts all traffic.
apiVersion: v1
kind: Service
metadata:
  name: gateway
  labels: { app.kubernetes.io/name: gateway }
spec:
  selector: { app.kubernetes.io/name: gateway }
  ports:
    - { name: http, port: 8080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: gateway
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: gateway }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateway
  labels: { app.kubernetes.io/name: gateway }
spec:
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: gateway }
  template:
    metadata:
      labels: { app.kubernetes.io/name: gateway }
    spec:
      automountServiceAccountToken: false
      # A Service named `quartet-*` would inject QUARTET_* variables that look like settings.
      enableServiceLinks: false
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
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: gateway }
      containers:
        - name: gateway
          image: quartet-gateway
          args: [--config, /etc/quartet/config.toml]
          env:
            - name: QUARTET_NODE
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: QUARTET_LISTEN, value: "0.0.0.0:8080" }
            - { name: QUARTET_ADVERTISE, value: "$(POD_IP):8080" }
            # Keep serving after SIGTERM until load balancers have removed the pod.
            - { name: QUARTET_DRAIN__DELAY_MS, value: "5000" }
          ports:
            - { name: http, containerPort: 8080 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          resources:
            requests: { cpu: 250m, memory: 64Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            # Availability history and cached routes. The gateway starts normally without them.
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/quartet/config.toml, subPath: config.toml }
            - { name: routes, mountPath: /etc/quartet/routes }
            - { name: tokens, mountPath: /etc/quartet/tokens }
      volumes:
        - name: data
          emptyDir: {}
        - name: config
          configMap: { name: quartet-gateway }
        - name: routes
          configMap: { name: quartet-gateway-routes }
        - name: tokens
          secret: { secretName: quartet-tokens }
