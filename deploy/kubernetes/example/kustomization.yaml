# Example overlay without TLS. For a new cluster, prefer ../secure-example.
# Copy it and set the images, the storage class and the number of gateways.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: quartet
# To deploy one service alone, name its directory instead, such as ../base/broker.
resources: [../base]
# To give the gateway an admin listener, to export traces and to serve other systems' clients, uncomment these lines.
# components: [../components/admin-listener, ../components/otlp, ../components/consul, ../components/kafka, ../components/amqp, ../components/nats, ../components/redis]
# configMapGenerator:
#   - name: quartet-otlp
#     literals: [OTEL_EXPORTER_OTLP_ENDPOINT=http://jaeger.monitoring:4318]
# For continuous backups, also add ../components/backup to the components.
images:
  - { name: quartet-coordinator, newName: registry.example.com/quartet-coordinator, newTag: latest }
  - { name: quartet-broker, newName: registry.example.com/quartet-broker, newTag: latest }
  - { name: quartet-replica, newName: registry.example.com/quartet-replica, newTag: latest }
  - { name: quartet-gateway, newName: registry.example.com/quartet-gateway, newTag: latest }
  - { name: quartet-backup, newName: registry.example.com/quartet-backup, newTag: latest }
patches:
  - target: { kind: Deployment, name: gateway }
    patch: |
      - { op: replace, path: /spec/replicas, value: 3 }
  - target: { kind: StatefulSet }
    patch: |
      - op: add
        path: /spec/volumeClaimTemplates/0/spec/storageClassName
        value: fast
