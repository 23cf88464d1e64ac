# If a member loses its volume, do not edit this StatefulSet: the rolling update would restart
# healthy members while that one is down, and lose quorum. Given an empty volume, the pod rejoins by
# itself. See "On Kubernetes" in docs/replace-member.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: callboard
  labels: {app.kubernetes.io/name: callboard}
spec:
  replicas: 3
  serviceName: callboard-members
  # Bootstrap needs all pods running before any is ready. Upgrades still restart one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: callboard}
  template:
    metadata:
      labels: {app.kubernetes.io/name: callboard}
    spec:
      # A member needs no access to the API server.
      automountServiceAccountToken: false
      # Otherwise every service in the namespace adds environment variables.
      enableServiceLinks: false
      # Allows time to transfer leadership and finish in-flight requests.
      terminationGracePeriodSeconds: 90
      affinity:
        podAntiAffinity:
          # Two members on one node would fail together. Remove this on a test cluster with fewer
          # than three nodes.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: callboard}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: callboard}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: callboard
          image: callboard
          command: [callboard, serve]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: ETCD_NAME, value: $(POD_NAME)}
            - {name: ETCD_DATA_DIR, value: /var/lib/callboard}

            # The file from config.yaml, which adds to these variables and is reloaded when it changes.
            - {name: ETCD_CONFIG_FILE, value: /etc/callboard/config/callboard.toml}
            - {name: ETCD_MERGE_WITH_FLAGS, value: "true"}
            - {name: ETCD_WATCH_CONFIG_FILE, value: "true"}

            - {name: ETCD_LISTEN_CLIENT_URLS, value: "https://0.0.0.0:2379"}
            - name: ETCD_ADVERTISE_CLIENT_URLS
              value: https://$(POD_NAME).callboard-members.$(POD_NAMESPACE).svc:2379
            - {name: ETCD_CERT_FILE, value: /etc/callboard/clients/tls.crt}
            - {name: ETCD_KEY_FILE, value: /etc/callboard/clients/tls.key}
            - {name: ETCD_TRUSTED_CA_FILE, value: /etc/callboard/clients/ca.crt}
            - {name: ETCD_CLIENT_CERT_AUTH, value: "true"}

            - {name: ETCD_LISTEN_PEER_URLS, value: "https://0.0.0.0:2380"}
            - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
              value: https://$(POD_NAME).callboard-members.$(POD_NAMESPACE).svc:2380
            - {name: ETCD_PEER_CERT_FILE, value: /etc/callboard/members/tls.crt}
            - {name: ETCD_PEER_KEY_FILE, value: /etc/callboard/members/tls.key}
            - {name: ETCD_PEER_TRUSTED_CA_FILE, value: /etc/callboard/members/ca.crt}
            - {name: ETCD_PEER_CLIENT_CERT_AUTH, value: "true"}
            # A rescheduled pod has a new IP address, which may not be in DNS yet.
            - {name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true"}

            # A pod whose volume is empty or corrupt asks the leader to replace its member.
            - {name: ETCD_AUTO_REJOIN, value: "true"}
            # Two empty volumes never start a second cluster, even without automatic rejoin.
            - {name: ETCD_WAIT_FOR_ALL_FOUNDERS, value: "true"}
            # Used only with an empty volume. Leave this at "new": an empty pod detects a running
            # cluster by itself.
            - {name: ETCD_INITIAL_CLUSTER_STATE, value: new}
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: callboard}
            - name: ETCD_INITIAL_CLUSTER
              value: >-
                callboard-0=https://callboard-0.callboard-members.$(POD_NAMESPACE).svc:2380,callboard-1=https://callboard-1.callboard-members.$(POD_NAMESPACE).svc:2380,callboard-2=https://callboard-2.callboard-members.$(POD_NAMESPACE).svc:2380

            # For probes and Prometheus, which have no client certificate. This port serves no keys.
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}

            # Covers keys, values and history. Set the memory limit below to twice this size, and
            # the volume to five times this size plus 1 GiB.
            - {name: ETCD_QUOTA_BACKEND_BYTES, value: "1073741824"}

            # For `kubectl exec callboard-0 -- callboard status`. This certificate names no user, so
            # it has no access to keys once you enable authentication. See docs/kubernetes.md.
            - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:2379"}
            - {name: ETCDCTL_CACERT, value: /etc/callboard/clients/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/callboard/clients/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/callboard/clients/tls.key}
          ports:
            - {name: clients, containerPort: 2379}
            - {name: members, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Allows up to 15 minutes for loading a large store.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 180
          # Fails only if the process hangs. A restart would not help a member without a quorum.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Fails without a quorum. `exclude` keeps one corrupt member from making all pods unready.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=data_corruption", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          # No CPU limit: a throttled member misses heartbeats, which causes leader elections.
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/callboard}
            - {name: clients, mountPath: /etc/callboard/clients, readOnly: true}
            - {name: members, mountPath: /etc/callboard/members, readOnly: true}
            # Kubernetes would never update a file that is mounted with subPath.
            - {name: config, mountPath: /etc/callboard/config, readOnly: true}
      volumes:
        - name: config
          configMap: {name: callboard}
        # Renewed certificates are reloaded without a restart.
        - name: clients
          secret: {secretName: callboard-clients, defaultMode: 0440}
        - name: members
          secret: {secretName: callboard-members, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        # Use a fast local disk or SSD, because every write waits for fsync. Without a
        # storageClassName, the default class is used. To change the size later, see "Enlarge the
        # volumes" in docs/kubernetes.md.
        resources: {requests: {storage: 8Gi}}
