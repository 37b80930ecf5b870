# Headless Service. It gives each gateway the name that it advertises.
apiVersion: v1
kind: Service
metadata:
  name: gateways
  labels: { app.kubernetes.io/name: gateway, app.kubernetes.io/part-of: quartet }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: gateway }
  ports:
    - { name: http, port: 8080 }
