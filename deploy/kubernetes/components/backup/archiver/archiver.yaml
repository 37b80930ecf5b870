# Serves the metrics. It publishes a pod that is not ready, because the metrics of a lagging archiver matter most.
apiVersion: v1
kind: Service
metadata:
  name: backup
spec:
  publishNotReadyAddresses: true
  ports:
    - { name: http, port: 9190 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: backup
spec:
  replicas: 1
  # A second archiver is harmless, but would only repeat the work of the first.
  strategy: { type: Recreate }
  template:
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backup
          image: quartet-backup
          args: [run, $(SERVICE), --to=$(ARCHIVES)/$(SERVICE), --listen=0.0.0.0:9190]
          env:
            # s3://BUCKET or s3://BUCKET/PREFIX. Each service gets a folder below it.
            - name: ARCHIVES
              valueFrom: { secretKeyRef: { name: quartet-backup, key: ARCHIVES } }
            - name: QUARTET_TOKEN
              valueFrom: { secretKeyRef: { name: quartet-backup, key: QUARTET_TOKEN } }
            - name: AWS_REGION
              valueFrom: { secretKeyRef: { name: quartet-backup, key: AWS_REGION, optional: true } }
            - name: AWS_ENDPOINT_URL
              valueFrom: { secretKeyRef: { name: quartet-backup, key: AWS_ENDPOINT_URL, optional: true } }
            - name: AWS_ACCESS_KEY_ID
              valueFrom: { secretKeyRef: { name: quartet-backup, key: AWS_ACCESS_KEY_ID, optional: true } }
            - name: AWS_SECRET_ACCESS_KEY
              valueFrom: { secretKeyRef: { name: quartet-backup, key: AWS_SECRET_ACCESS_KEY, optional: true } }
          ports:
            - { name: http, containerPort: 9190 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            failureThreshold: 6
          # Fails while the newest recoverable point is older than 60 s.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 10
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
