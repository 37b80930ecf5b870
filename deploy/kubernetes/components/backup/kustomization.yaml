# Archives the coordinator, the broker and the replica service continuously to S3, with one Deployment each.
# Create the Secret `quartet-backup` first; see docs/operations/containers.md.
# To archive only one service, add its directory to the overlay's resources instead, such as ../components/backup/broker.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [coordinator, broker, replica]
