# The peer port accepts only pods of this service. The client port accepts this namespace and labelled namespaces.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: replica
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: replica }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: replica }
      ports:
        - { port: 6301 }
    - from:
        - podSelector: {}
        # Namespaces with this label, such as the one that runs Prometheus.
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 6300 }
