# The members' configuration file, whose options override the variables in statefulset.yaml. Running
# members apply mailbox sizes, limits and the log level. See docs/kubernetes.md.
#
# Do not turn this into a configMapGenerator: its changing name would restart the pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: callboard
  labels: {app.kubernetes.io/name: callboard}
data:
  callboard.toml: |
    #log-level = "debug"

    # This table must come last.
    [mailbox]
    #raft-node = 16384
