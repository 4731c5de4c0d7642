# plain, bitnami, kamaji or vcluster
layout: plain
replicas: 3
image: ""
# Bitnami's layout only. The older generation keeps member_id and has a stop hook.
older: false
# image, wrapped (a shell command ends in the image's script) or mounted (from a ConfigMap, without Bitnami's paths)
scripts: image
disasterRecovery: false
rootPassword: ""
podManagementPolicy: Parallel
whenScaled: Retain
partition: 0
retention: "0"
# Advertise only the pod's name, which resolves nowhere else and which no certificate covers.
bareNames: false
# Empty for the default class.
storageClass: ""
# The command of a stop hook, for the layouts other than Bitnami's.
stopHook: []
podLabels: {}
resources: {}
# More variables for the ConfigMap.
variables: {}
