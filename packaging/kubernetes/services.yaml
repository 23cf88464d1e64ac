# The client endpoint, https://callboard:2379. It routes only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: callboard
  labels: {app.kubernetes.io/name: callboard}
spec:
  selector: {app.kubernetes.io/name: callboard}
  ports:
    - {name: clients, port: 2379, targetPort: clients}
---
# A headless service that gives each member a stable DNS name.
apiVersion: v1
kind: Service
metadata:
  name: callboard-members
  labels: {app.kubernetes.io/name: callboard}
spec:
  clusterIP: None
  # Members must reach each other before they are ready: bootstrap needs all of them, and readiness
  # needs a quorum.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: callboard}
  ports:
    - {name: clients, port: 2379, targetPort: clients}
    - {name: members, port: 2380, targetPort: members}
    - {name: metrics, port: 2381, targetPort: metrics}
