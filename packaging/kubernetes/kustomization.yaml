# A cluster of three members with TLS. "Kubernetes" in docs/operations.md has the commands.
#
#   kubectl apply -k packaging/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
images:
  - name: callboard
    newName: callboard # put your registry before it
    newTag: 0.2.0
