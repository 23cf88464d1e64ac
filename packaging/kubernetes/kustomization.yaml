# A three-member cluster with TLS. See docs/kubernetes.md.
#
#   kubectl apply -k packaging/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - config.yaml
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
images:
  - name: callboard
    newName: callboard # prefix with your registry
    newTag: 0.11.0
