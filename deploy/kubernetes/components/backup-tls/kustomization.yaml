# Connects the archivers to the services of ../../secure. List it after the component `backup`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: Deployment, name: backup-.* }
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: { name: backup }
      spec:
        template:
          spec:
            securityContext: { fsGroup: 65532 }
            containers:
              - name: backup
                env:
                  - { name: QUARTET_TOKEN, $patch: delete }
                  - { name: QUARTET_SECRETS_DIR, value: /etc/quartet/secrets }
                volumeMounts:
                  - { name: secrets, mountPath: /etc/quartet/secrets }
            volumes:
              - name: secrets
                secret:
                  secretName: quartet-secrets
                  defaultMode: 288
                  items: [{ key: ca.pem, path: ca.pem }, { key: archive.token, path: archive.token }]
  - target: { kind: Deployment, name: backup-coordinator }
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: { name: backup }
      spec:
        template:
          spec:
            containers:
              - name: backup
                env:
                  - name: QUARTET_ENDPOINT
                    value: https://coordinator-0.coordinator.quartet.svc:2379,https://coordinator-1.coordinator.quartet.svc:2379,https://coordinator-2.coordinator.quartet.svc:2379
  - target: { kind: Deployment, name: backup-broker }
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: { name: backup }
      spec:
        template:
          spec:
            containers:
              - name: backup
                env:
                  - name: QUARTET_ENDPOINT
                    value: https://broker-0.broker.quartet.svc:7070,https://broker-1.broker.quartet.svc:7070,https://broker-2.broker.quartet.svc:7070
  - target: { kind: Deployment, name: backup-replica }
    patch: |
      apiVersion: apps/v1
      kind: Deployment
      metadata: { name: backup }
      spec:
        template:
          spec:
            containers:
              - name: backup
                env:
                  - name: QUARTET_ENDPOINT
                    value: https://replica-0.replica.quartet.svc:6300,https://replica-1.replica.quartet.svc:6300,https://replica-2.replica.quartet.svc:6300
