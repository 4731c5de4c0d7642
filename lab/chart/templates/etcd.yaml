{{- $name := .Release.Name }}
{{- $layout := .Values.layout }}
{{- $tls := has $layout (list "kamaji" "vcluster") }}
{{- $scheme := ternary "https" "http" $tls }}
{{- $domain := printf "%s-headless.%s%s" $name .Release.Namespace (ternary "" ".svc.cluster.local" (eq $layout "vcluster")) }}
{{- $mount := get (dict "bitnami" "/bitnami/etcd" "kamaji" "/var/run/etcd") $layout | default "/var/lib/etcd" }}
{{- $mounted := eq .Values.scripts "mounted" }}
{{- $mount = ternary "/var/lib/etcd" $mount $mounted }}
{{- $advertised := ternary "" (printf ".%s" $domain) .Values.bareNames }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d=%s://%s-%d.%s:2380" $name . $scheme $name . $domain) }}
{{- end }}
{{- range list "" "-headless" }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}{{ . }}}
spec:
  {{- if . }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- end }}
  selector: {app: {{ $name }}}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data: {{ merge (dict) .Values.variables (dict "ETCD_SNAPSHOT_COUNT" "200") | toJson }}
{{- if $mounted }}
{{- $common := .Files.Get "scripts/common.sh" | replace "/bitnami/etcd" $mount }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}-scripts}
data:
  {{- range list "run.sh" "prestop.sh" }}
  {{ . }}: {{ $.Files.Get (print "scripts/" .) | replace "source /opt/bitnami/scripts/etcd/common.sh" $common | toJson }}
  {{- end }}
{{- end }}
{{- if .Values.rootPassword }}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}-root}
stringData: {password: {{ .Values.rootPassword | quote }}}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  podManagementPolicy: {{ .Values.podManagementPolicy }}
  persistentVolumeClaimRetentionPolicy: {whenScaled: {{ .Values.whenScaled }}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ .Values.partition }}}}
  selector: {matchLabels: {app: {{ $name }}}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
        {{- with .Values.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
  template:
    metadata: {labels: {{ merge (dict "app" $name) .Values.podLabels | toJson }}}
    spec:
      securityContext: {fsGroup: 1001}
      volumes:
        {{- if $mounted }}
        - {name: scripts, configMap: {name: {{ $name }}-scripts}}
        {{- end }}
        {{- if $tls }}
        - {name: certs, secret: {secretName: {{ $name }}-certs, defaultMode: 288}}
        {{- end }}
        {{- if .Values.disasterRecovery }}
        - {name: snapshots, persistentVolumeClaim: {claimName: {{ $name }}-snapshots}}
        {{- end }}
      containers:
        - name: etcd
          image: {{ .Values.image }}
          {{- with .Values.resources }}
          resources: {{ toJson . }}
          {{- end }}
          securityContext:
            {{- if ne $layout "kamaji" }}
            runAsUser: 1001
            {{- end }}
            runAsNonRoot: true
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: data, mountPath: {{ $mount }}}
            {{- if $mounted }}
            - {name: scripts, mountPath: /run.sh, subPath: run.sh}
            - {name: scripts, mountPath: /prestop.sh, subPath: prestop.sh}
            {{- end }}
            {{- if $tls }}
            - {name: certs, mountPath: /etc/etcd/pki}
            {{- end }}
            {{- if .Values.disasterRecovery }}
            - {name: snapshots, mountPath: /snapshots}
            {{- end }}
          readinessProbe:
            {{- if eq .Values.podManagementPolicy "Parallel" }}
            httpGet: {port: 2381, path: /health}
            {{- else }}
            tcpSocket: {port: 2380}
            {{- end }}
            periodSeconds: 1
          envFrom: [{configMapRef: {name: {{ $name }}}}]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: {{ .Values.retention | quote }}}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
          {{- if eq $layout "bitnami" }}
            - {name: ETCD_NAME, value: $(POD)}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(POD).{{ $domain }}:2379,http://{{ $name }}:2379"}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(POD).{{ $domain }}:2380"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_INITIAL_CLUSTER, value: {{ join "," $peers | quote }}}
            - {name: ETCD_INITIAL_CLUSTER_TOKEN, value: etcd-cluster-k8s}
            - {name: ETCD_INITIAL_CLUSTER_STATE, value: new}
            - {name: ETCD_DISASTER_RECOVERY, value: {{ ternary "yes" "no" .Values.disasterRecovery | quote }}}
            - {name: OLDER_SCRIPT, value: {{ ternary "yes" "" .Values.older | quote }}}
            {{- if .Values.rootPassword }}
            - {name: ETCD_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: {{ $name }}-root, key: password}}}
            {{- end }}
          {{- if $mounted }}
            - {name: ETCD_DATA_DIR, value: {{ $mount }}/data}
          command: [/bin/bash, /run.sh]
          {{- else if eq .Values.scripts "wrapped" }}
          command: [/bin/bash, -c, "mkdir -p {{ $mount }}/data\nexec /opt/bitnami/scripts/etcd/run.sh\n"]
          {{- end }}
          {{- if and .Values.older $mounted }}
          lifecycle: {preStop: {exec: {command: [/bin/bash, /prestop.sh]}}}
          {{- else if .Values.older }}
          lifecycle: {preStop: {exec: {command: [/opt/bitnami/scripts/etcd/prestop.sh]}}}
          {{- end }}
          {{- else }}
          {{- if eq $layout "plain" }}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          {{- end }}
          {{- with .Values.stopHook }}
          lifecycle: {preStop: {exec: {command: {{ toJson . }}}}}
          {{- end }}
          command:
            - etcd
            - --name=$(POD)
            - --data-dir={{ $mount }}
            - --initial-advertise-peer-urls={{ $scheme }}://$(POD){{ $advertised }}:2380
            - --initial-cluster={{ join "," $peers }}
            - --initial-cluster-token={{ $name }}
            - --initial-cluster-state=new
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            {{- if $tls }}
            - --listen-peer-urls=https://0.0.0.0:2380
            - --advertise-client-urls=https://$(POD){{ $advertised }}:2379
            {{- range list "" "peer-" }}
            - --{{ . }}client-cert-auth=true
            - --{{ . }}trusted-ca-file=/etc/etcd/pki/ca.pem
            - --{{ . }}cert-file=/etc/etcd/pki/member-etcd.pem
            - --{{ . }}key-file=/etc/etcd/pki/member-etcd-key.pem
            {{- end }}
            {{- else }}
            - --listen-peer-urls=http://$(POD_IP):2380
            - --advertise-client-urls=http://$(POD_IP):2379
            {{- end }}
          {{- end }}
