# The cluster's certificates, issued and renewed by cert-manager. Replace `default` with your
# namespace.
#
#   kubectl apply -f packaging/kubernetes/cert-manager.yaml
#
# Clients and members have separate CAs, because anyone with a certificate from the members' CA can
# act as a member. The CAs keep their keys on renewal, so that issued certificates stay valid.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: callboard-self-signed}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: callboard-clients-ca}
spec:
  isCA: true
  commonName: callboard clients
  secretName: callboard-clients-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: callboard-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: callboard-members-ca}
spec:
  isCA: true
  commonName: callboard members
  secretName: callboard-members-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: callboard-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: callboard-clients}
spec: {ca: {secretName: callboard-clients-ca}}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: callboard-members}
spec: {ca: {secretName: callboard-members-ca}}
---
# The server certificate for clients, also used by `kubectl exec callboard-0 -- callboard status`.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: callboard-clients}
spec:
  secretName: callboard-clients
  commonName: callboard
  dnsNames:
    - localhost
    - callboard
    - callboard.default.svc
    - callboard.default.svc.cluster.local
    - "*.callboard-members.default.svc"
    - "*.callboard-members.default.svc.cluster.local"
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {name: callboard-clients}
---
# The peer certificate, which members present to each other.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: callboard-members}
spec:
  secretName: callboard-members
  commonName: callboard
  dnsNames: ["*.callboard-members.default.svc"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {name: callboard-members}
---
# A client certificate. When authentication is enabled, its common name is the user.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: callboard-root}
spec:
  secretName: callboard-root
  commonName: root
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {name: callboard-clients}
