apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "operator.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{ include "operator.labels" . }}
spec:
  replicas: {{ .Values.replicaCount }}
  # Operators of two versions would undo each other's version labels.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "operator.labels" . }}
  template:
    metadata:
      labels: {{ include "operator.labels" . }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ include "operator.name" . }}
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: {{ include "operator.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/balsa-deploy, operator]
          args:
            - --default-image={{ include "operator.image" . }}
            {{- range .Values.imagePullSecrets }}
            - --default-pull-secrets={{ .name }}
            {{- end }}
            - --listen={{ .Values.listenHost }}:8080
            {{- if .Values.allNamespaces }}
            - --all-namespaces
            {{- else if .Values.watchNamespaces }}
            - --watch={{ join "," .Values.watchNamespaces }}
            {{- end }}
          env:
            # The default is one thread for each of the host's cores, each with its own heap.
            - {name: TOKIO_WORKER_THREADS, value: "2"}
          ports:
            - {name: metrics, containerPort: 8080}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
