{{- include "balsa.check" . }}
{{- include "balsa.checkVolumes" . }}
{{- $name := include "balsa.fullname" . }}
{{- $headless := include "balsa.headless" . }}
{{- $host := regexReplaceAll "^([0-9a-fA-F:]*:[0-9a-fA-F:]*)$" .Values.listenHost "[${1}]" }}
{{- $tlsSecret := (.Values.security).tlsSecret }}
{{- $clientCA := (.Values.security).clientCA }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "balsa.labels" . | nindent 4 }}
  annotations:
    balsa.kv/initial-size: {{ include "balsa.initialSize" . | quote }}
    balsa.kv/replica-count: {{ include "balsa.text" .Values.replicaCount | quote }}
spec:
  replicas: {{ include "balsa.replicas" . }}
  serviceName: {{ $headless }}
  # All at once: nodes find each other, and none waits for another to be ready. Updates are one at a time all the same.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0 # `kubectl balsa upgrade` raises it for as long as it works
  minReadySeconds: {{ int .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ .Values.persistence.whenDeleted }}
    whenScaled: Retain # also what a scale-in leaves may be the last copy
  selector:
    matchLabels:
      {{- include "balsa.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "balsa.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- include "balsa.texts" . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: balsa
        {{- with .Values.podAnnotations }}
        {{- include "balsa.texts" . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "balsa.serviceAccount" . }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- include "balsa.pullSecrets" . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: balsa
          image: {{ include "balsa.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          ports:
            - name: client
              containerPort: 3000
            - name: peer
              containerPort: 3300
            {{- if include "balsa.etcd" . }}
            - name: etcd
              containerPort: 2379
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: BALSA_SLOT
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: BALSA_INITIAL_PEERS
              value: {{ include "balsa.initialPeers" . | quote }}
            - name: BALSA_DATA
              value: /var/lib/balsa/data
            - name: BALSA_LISTEN
              value: {{ printf "%s:3000" $host | quote }}
            - name: BALSA_PEER_LISTEN
              value: {{ printf "%s:3300" $host | quote }}
            {{- if include "balsa.etcd" . }}
            - name: BALSA_ETCD_LISTEN
              value: {{ printf "%s:2379" $host | quote }}
            {{- end }}
            - name: BALSA_ADVERTISE
              value: $(POD_NAME).{{ $headless }}.{{ .Release.Namespace }}.svc:3000
            - name: BALSA_PEER_ADVERTISE
              value: $(POD_NAME).{{ $headless }}.{{ .Release.Namespace }}.svc:3300
            - name: BALSA_KUBERNETES_STATEFUL_SET
              value: {{ $name }}
            {{- with .Values.security }}
            - name: BALSA_KUBERNETES_KEY
              value: {{ include "balsa.keySecret" $ }}
            - name: BALSA_KUBERNETES_AUDIENCE
              value: {{ include "balsa.audience" $ }}
            - name: BALSA_LOCAL_ACCESS
              value: {{ ne (toString .localAccess) "false" | quote }}
            - name: BALSA_PLAIN_TOKENS
              value: {{ eq (toString .plainTokens) "true" | quote }}
            {{- if $tlsSecret }}
            - name: BALSA_TLS
              value: /etc/balsa/tls
            {{- end }}
            {{- if $clientCA }}
            - name: BALSA_ETCD_CLIENT_CA
              value: /etc/balsa/tls/ca.crt
            {{- end }}
            {{- with include "balsa.roles" $ }}
            - name: BALSA_ROLES
              value: {{ . | quote }}
            {{- end }}
            {{- end }}
            {{- range $setting, $value := .Values.config }}
            {{- if not (kindIs "invalid" $value) }}
            - name: {{ include "balsa.variable" $setting }}
              value: {{ include "balsa.text" $value | quote }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- include "balsa.extraEnv" . | nindent 12 }}
            {{- end }}
          # Lets the node serve clients until Services have forgotten the Pod. Takes longer only if the Pod was scaled in (until
          # its member is removed), or if the others need it (at most a minute).
          lifecycle:
            preStop:
              exec:
                command: [/balsa-node, pre-stop]
          startupProbe:
            httpGet:
              path: /livez
              port: client
            {{- toYaml .Values.startupProbe | nindent 12 }}
          livenessProbe:
            httpGet:
              path: /livez
              port: client
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          readinessProbe:
            httpGet:
              path: /readyz
              port: client
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/balsa
      {{- if or $tlsSecret $clientCA }}
            - name: tls
              mountPath: /etc/balsa/tls
              readOnly: true
      volumes:
        - name: tls
          projected:
            sources:
              {{- with $tlsSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
              {{- end }}
              {{- with $clientCA }}
              - configMap:
                  name: {{ quote . }}
                  items: [{key: ca.crt, path: ca.crt}]
              {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- include "balsa.texts" . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- if .Values.topologySpreadConstraints }}
        {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "balsa.selector" $ | nindent 14 }}
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- include "balsa.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "balsa.text" .Values.persistence.size }}
