# The relay as a Deployment. Push the image of packaging/Dockerfile to your registry, name it below, and run:
#
#   kubectl create secret generic outboxd --from-file=database_url --from-file=amqp_url
#   kubectl apply -f packaging/kubernetes.yaml
#   kubectl exec deployment/outboxd -- outboxd init
#   kubectl exec deployment/outboxd -- outboxd check
#
# Each of the files database_url and amqp_url holds a URL. If the relay's role may not create the table, run `init`
# elsewhere with the owner's URL. The pod becomes ready once the table exists, both servers answer, and a route works.
#
# Port 9790 has no password, and other pods can reach it unless a NetworkPolicy forbids that.
#
# No cluster has run this file; an API server with the `restricted` Pod Security Standard has validated it. The
# container's arguments, variables, mounted files and probes were run in the image. `make test` runs the arguments,
# variables and probes outside a container.
apiVersion: v1
kind: ConfigMap
metadata:
  name: outboxd
data:
  # Settings and routes. The relay reads them at its start: kubectl rollout restart deployment/outboxd
  outboxd.toml: |
    interval = "1s"
    min_age = "0s"
    log_format = "json"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: outboxd
spec:
  # Any number of relays may run, so the old and the new pod may overlap in a rollout.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: outboxd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: outboxd
    spec:
      # This must be more than the setting grace, 10 s by default.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # The secret's files get this group.
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: outboxd
          image: registry.example.com/outboxd:VERSION
          # A `command` would replace the image's init process.
          args: ["run"]
          env:
            - name: OUTBOXD_CONFIG
              value: /etc/outboxd/outboxd.toml
            # Each new connection reads its file again, so a changed password needs no restart. An open connection
            # stays on its server. For a new broker, follow "Move to another broker" in docs/connections.md.
            - name: DATABASE_URL_FILE
              value: /run/secrets/outboxd/database_url
            - name: AMQP_URL_FILE
              value: /run/secrets/outboxd/amqp_url
            # The probes, the metrics and the status page have no password.
            # This address serves IPv4 and IPv6, and also works on a node without IPv6.
            - name: OUTBOXD_METRICS_ADDR
              value: "[::]:9790"
          ports:
            - name: metrics
              containerPort: 9790
          # This fails only if the relay is stuck, and not while a server is down.
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 5
          # This fails while the relay cannot publish, so a rollout keeps the old pod until the new one works.
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
            # Raise the memory together with batch_bytes, window_bytes or payload_max.
            limits:
              cpu: "1"
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            # A password command such as `az` writes to its home. For that, mount an emptyDir at /tmp, and set HOME=/tmp.
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: configuration
              mountPath: /etc/outboxd
              readOnly: true
            - name: urls
              mountPath: /run/secrets/outboxd
              readOnly: true
      volumes:
        - name: configuration
          configMap:
            name: outboxd
        - name: urls
          secret:
            secretName: outboxd
            defaultMode: 0440
