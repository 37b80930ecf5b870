# The peer port accepts only pods of this service. The client port accepts this namespace and labelled namespaces.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: broker
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: broker }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: broker }
      ports:
        - { port: 7071 }
    - from:
        - podSelector: {}
        # Namespaces with this label, such as the one that runs Prometheus.
        - namespaceSelector:
            matchLabels: { quartet-access: "true" }
      ports:
        - { port: 7070 }
