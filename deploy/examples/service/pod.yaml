# Runs the image of the Dockerfile in this directory. See "In a container" in docs/using/discovery.md.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: greeter
---
apiVersion: v1
kind: Pod
metadata:
  name: greeter
spec:
  serviceAccountName: greeter
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: greeter
      image: greeter:1
      imagePullPolicy: Never # the image is loaded by hand
      env:
        - {name: BALSA_ENDPOINTS, value: "https://balsa.balsa.svc:3000"}
      volumeMounts:
        - {name: tmp, mountPath: /tmp}
        # The client's default location for its token and CA certificate.
        - {name: balsa, mountPath: /var/run/secrets/balsa, readOnly: true}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
  volumes:
    - name: tmp
      emptyDir: {}
    - name: balsa
      projected:
        sources:
          - serviceAccountToken: {audience: balsa.balsa.svc, path: token}
          - configMap: {name: balsa-ca, items: [{key: ca.crt, path: ca.crt}]}
