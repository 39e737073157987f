# The name of the release is the name of the cluster (its scope). See docs/kubernetes.md.

image:
  repository: patroni-clone
  tag: ""  # The default is the chart's appVersion.
  pullPolicy: IfNotPresent
  pullSecrets: []  # Names of Secrets.

members: 3

# An existing Secret with the keys superuser, replication and restapi. The default is <release>-passwords.
passwordSecret: ""

# Store the cluster in Endpoints, which Kubernetes has deprecated, instead of ConfigMaps. Never change this later.
useEndpoints: false

# The volume of each member. Kubernetes does not allow changing these values later.
storage:
  size: 10Gi
  className: null  # null selects the default class.

resources:
  requests: {cpu: 250m, memory: 512Mi}

# required: a member stays pending if each node has one already. preferred: members may share a node.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
podAnnotations: {}

# On OpenShift, set the three ids to null, because it assigns its own.
podSecurityContext:
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}

terminationGracePeriodSeconds: 300

# Further variables, volumes and mounts of the container, for example for certificates.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The members' configuration file. It is stored in a ConfigMap, so it must contain no secret. A change restarts the pods.
config:
  bootstrap:
    # This is used only when the cluster is created. Afterwards, use patronictl edit-config.
    dcs:
      failsafe_mode: true
      postgresql:
        use_pg_rewind: true
    initdb:
      - encoding: UTF8
      - data-checksums
  postgresql:
    pg_hba:
      - local all postgres peer
      - host replication replicator all scram-sha-256
      - host all all all scram-sha-256

# A PodMonitor for the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}

# A NetworkPolicy that admits only the members and these lists of peers (podSelector, namespaceSelector, ipBlock).
networkPolicy:
  enabled: false
  postgresql: []
  restapi: []
