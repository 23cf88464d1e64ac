# Restores a snapshot to a new volume for callboard-0. See "Restore a snapshot" in
# docs/kubernetes.md, whose command fills in the image and the name of the file.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-callboard-0
  labels: {app.kubernetes.io/name: callboard}
# Keep this the same as volumeClaimTemplates in statefulset.yaml.
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: v1
kind: Pod
# Without the members' label, the services do not route to this pod.
metadata: {name: callboard-restore}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  initContainers:
    # `kubectl cp` needs tar, which Callboard's image lacks.
    - name: upload
      image: busybox:1.37
      command: [sh, -c, "until [ -e /snapshot/complete ]; do sleep 1; done; sleep 1"]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: snapshot, mountPath: /snapshot}
  containers:
    - name: restore
      image: IMAGE
      command:
        - callboard
        - restore
        - /snapshot/FILE
        - /var/lib/callboard
        - --name=callboard-0
        - --initial-advertise-peer-urls=https://callboard-0.callboard-members.$(POD_NAMESPACE).svc:2380
      env:
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
      # As for a member, so that the volume is created on a node that can run one.
      resources:
        requests: {cpu: 500m, memory: 2Gi}
        limits: {memory: 2Gi}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/callboard}
        - {name: snapshot, mountPath: /snapshot}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-callboard-0}
    - name: snapshot
      emptyDir: {}
